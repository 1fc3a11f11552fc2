"""The super: failure detection, repair and balancing.

Entry point: `core.Super`.
Reading order: core, repair, balancing, history, load_expiry.
"""
