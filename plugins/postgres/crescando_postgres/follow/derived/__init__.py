"""Follow the objects that have no stored rows: views, functions, generated columns and partitions.

Start with `objects`, which coordinates the others, and then read `views`.
"""
