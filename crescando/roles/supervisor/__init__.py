"""The supervisor: failure detection, repair and balancing.

Entry point: `core.Supervisor`.
Reading order: core, repair, balancing, history, load_expiry.
"""
