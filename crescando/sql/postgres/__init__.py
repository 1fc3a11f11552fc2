"""Translates SQL. A statement keeps the meaning that it has in PostgreSQL, or is refused.

`reader` sets up the common parser. The binder resolves the names in its tree, gives every
expression its PostgreSQL type and builds the store's tree; what it does not know is never passed on.

Entry point: `translator.PostgresTranslator`, which caches the results.
Reading order: types, literals, values, operators, functions; the binder's layers expressions, calls, sources,
queries and writes; the DDL in elements, alter and ddl; templates and statements; bulk_updates.
"""
