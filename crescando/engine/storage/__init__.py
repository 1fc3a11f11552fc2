"""Segments and tables in memory.

Entry point: `table.Table`.
Reading order: segment, locator, segment_set, table, export.
"""
