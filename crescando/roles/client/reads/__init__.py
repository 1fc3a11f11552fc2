"""Reads that bypass the log.

Entry point: `snapshot` and `basic`.
Reading order: direct, snapshot, basic, retry.
"""
