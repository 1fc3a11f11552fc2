"""The composition root, and the adapters that host cores in an event loop.

Entry point: `components.Components` and `assembly.Assembly`.
Reading order: components, assembly, hosting.
"""
