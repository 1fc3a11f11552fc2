"""Report the state of one node, and assess the health of a cluster from those reports.

Entry points: `endpoints.MonitoringServer` (on a node) and `health.fetch_health` (from outside).

Reading order: inspection, readiness, endpoints, metrics, http_server, health, problems.
"""
