"""Plans, moves, status and events of a running cluster.

Entry point: `api.Administration`.
Reading order: api, requests, plans, moves, status, events.
"""
