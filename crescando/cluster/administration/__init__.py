"""Plans, moves, status and events of a running cluster.

Entry point: `api.Administration`.
Reading order: api, services, requests, plans, moves, status, events.
"""
