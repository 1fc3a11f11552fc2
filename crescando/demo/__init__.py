"""The flights demo: a mixed workload with injected failures, checked against SQLite by `runner.run`."""
