"""The client's reads that bypass the log.

Entry point: `direct.DirectReads`.
Reading order: direct, attempts, snapshot, basic, pinned, config_cache, latency, replica.
"""
