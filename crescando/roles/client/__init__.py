"""The client state machine: submits requests and determines their outcomes.

Entry point: `core.Client`.
Reading order: core, queue, tracking, outcomes, liveness, reads.
"""

from crescando._moved import old_names

__getattr__ = old_names(__name__)
