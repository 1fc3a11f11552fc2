"""What the servers are doing: their sessions and locks in SQL, the slow log, readiness and metrics."""
