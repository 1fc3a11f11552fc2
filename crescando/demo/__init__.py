"""The flights demo: a mixed workload with injected failures, checked against SQLite. `runner.run` is the
entry point.
"""
