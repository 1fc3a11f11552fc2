"""Executes FOR UPDATE and FOR SHARE.

`query` plans a query with such clauses, and `rows` runs one `Lock` operator. An uncorrelated subquery locks
its rows first, and is replaced with them; `correlated` handles the others. `cursor` locks rows as they are
fetched. A transaction without row locks has its commit validate the query instead.

``docs/developers/internals/locks.md`` defines the terms.
"""
