"""Collection of read results.

Entry point: `collector`.
Reading order: collector, rowset, paging.
"""
