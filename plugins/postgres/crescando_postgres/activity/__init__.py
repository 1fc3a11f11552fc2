"""What the server is doing: its sessions and their locks in SQL, the slow log, readiness and metrics."""
