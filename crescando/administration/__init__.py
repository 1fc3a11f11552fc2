"""Plans, moves, status and events of a running cluster.

Entry point: `api.Administration`.
Reading order: api, requests, plans, moves, status, events.
"""

from crescando._moved import old_names

__getattr__ = old_names(__name__)
