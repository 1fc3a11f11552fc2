"""The tables as a transaction sees them: the stored rows, overlaid with its buffered writes.

Reading order: layout, reads, limits, overlay, savepoints, read_point; for constraints, probes, conflicts,
enforcement, deferral and units; for row locks, lookups, locking_overlay, keyless_locking, row_statements and
blind_updates; then equal_rows and growth.
"""
