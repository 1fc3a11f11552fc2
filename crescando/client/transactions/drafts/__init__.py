"""DDL that belongs to a transaction.

Definitions stay in the client until the commit publishes them. Until then the store only locks the entries
that they will replace, and keeps new tables under hidden names. `catalog` has the private definitions, `rows`
keeps the buffered writes consistent with them, `draft` coordinates both with the store, `deferred` postpones
the creation of temporary tables, and `backend` puts a draft beneath ordinary DDL statements.
"""
