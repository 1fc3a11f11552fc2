"""Segments and tables in memory.

Entry point: `table.Table`.
Reading order: segment, segment_set, table, export.
"""
