"""Bulk loads, range snapshots and pinned reads.

Entry point: `staging`.
Reading order: staging, publish, range_snapshot, pinned.
"""
