"""Bulk data movement, which runs outside scan cycles.

`staging` and `publish` execute bulk loads, `range_snapshot` transfers key ranges between engines, and
`pinned` reads pinned tables in parts.
"""
