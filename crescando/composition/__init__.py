"""The composition root: selects implementations, builds process cores and hosts them on an event loop.

Reading order: components, assembly, hosting, restart_ring, durable.
"""
