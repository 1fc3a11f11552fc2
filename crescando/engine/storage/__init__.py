"""The scan engine's in-memory storage: tables made of columnar segments.

Entry point: `table.ScanTable`.
Reading order: segment, locator, segment_set, table, row_access, snapshot, export.
For indexes: indexes, index_keys, index_builds, row_search.
"""
