"""The composition root, and the adapters that host cores in an event loop.

Entry point: `assembly.Assembly`.
Reading order: assembly, hosting, backend, client_queue.
"""
