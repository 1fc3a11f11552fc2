"""Paths that execute very small batches without the fixed cost of a scan cycle.

`ScanEngine` tries `by_key` (a few operations on listed rows) first.
Whatever that declines is executed by a cycle, with the same result.
"""
