"""Lets ``main``, the default schema of SQLite and DuckDB, mean ``public`` if no schema has that name."""

from __future__ import annotations

from collections.abc import Mapping

from crescando.catalog.names import SCHEMA, SCHEMA_ALIAS
from crescando.catalog.sources import mirror_entries
from crescando.schema import TableSchema
from crescando.sql.clock import CLOCK
from crescando.sql.postgres.statements import Statement
from crescando.sql.tree import Node


def replace_alias(statement: Statement, schemas: Mapping[str, TableSchema]) -> tuple[str, ...]:
    """Replace the qualifiers in place. Return the entries of the catalog that must stay absent."""
    body, path = statement._body, CLOCK.get().path
    # With IF EXISTS, a statement on a missing schema is valid, and must not reach another one.
    if SCHEMA_ALIAS not in statement.text.lower() or body.args.get("may_be_missing"):
        return ()
    entry = path.namespace(SCHEMA_ALIAS).entry
    if entry in schemas or mirror_entries(schemas, path.database):  # A source may have such a schema.
        return ()
    qualified = [each for each in body.walk() if each.db == SCHEMA_ALIAS]
    for each in qualified:
        written = each.args["db"]
        each.args["db"] = written.copy(this=SCHEMA) if isinstance(written, Node) else SCHEMA
    if body.key == "comment":  # Its name is a list of parts.
        for each in (x for x in body.expressions[-2:-1] if x.name == SCHEMA_ALIAS):
            each.args["this"] = SCHEMA
            qualified.append(each)
    return (entry,) if qualified else ()
