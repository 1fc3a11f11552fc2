"""The user API.

Entry point: `store.Store`.
Reading order: store, table, prepared, write_batch, interactive. A call then passes through expressions,
binder and execution.
"""

from crescando._moved import old_names

__getattr__ = old_names(__name__)
