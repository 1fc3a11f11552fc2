"""The client state machine: submits requests and determines their outcomes.

Entry point: `core.Client`.
Reading order: core, queue, tracking, outcomes, liveness, reads.
"""
