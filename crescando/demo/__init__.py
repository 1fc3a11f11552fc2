"""The flights demo: a mixed workload with failures, checked against SQLite.

Entry point: `story.run`.
Reading order: story, workload, checker, report.
"""
