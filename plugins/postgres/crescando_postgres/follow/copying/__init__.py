"""Copy tables from the source, at the first start and whenever the log cannot bring a table up to date.

Start with `snapshot`, which reads the rows, and `replacement`, which replaces the store's tables.
"""
