"""The flights demo.

`comparison.compare` times ad hoc queries on a default store and on SQLite. `runner.run` is the failure drill:
a mixed workload with injected failures, checked against SQLite.
"""
