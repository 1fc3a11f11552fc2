"""Apply the changes in the source's log to the followed tables.

Start with `tables`. `values` converts rows, and the other modules handle migrations that need no new copy.
"""
