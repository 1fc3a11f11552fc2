"""Finds the schema that an embedded statement means if none has the name that PostgreSQL would seek.

``main``, the default schema of SQLite and DuckDB, means ``public``. An unquoted name with capitals means the
schema that is spelled so, as releases up to 0.8.0 stored it.
"""

from collections.abc import Mapping

from crescando.catalog.names import SCHEMA, SCHEMA_ALIAS, SCHEMA_ENTRY
from crescando.catalog.sources import mirror_entries
from crescando.schema import TableSchema
from crescando.sql.clock import CLOCK
from crescando.sql.dialects import SYSTEM_SCHEMAS
from crescando.sql.postgres.any_case import words_of
from crescando.sql.postgres.statements import Statement
from crescando.sql.search_path import TEMPORARY
from crescando.sql.tree import Node

_ALWAYS_PRESENT = (SCHEMA, TEMPORARY, *SYSTEM_SCHEMAS)
"""The schemas that exist without an entry in the catalog."""


def replace_alias(statement: Statement, schemas: Mapping[str, TableSchema]) -> tuple[str, ...]:
    """Replace the qualifiers in place. Return the entries of the catalog that must stay absent."""
    body, path = statement._body, CLOCK.get().path
    # With IF EXISTS, a statement on a missing schema is valid, and must not reach another one.
    if SCHEMA_ALIAS not in statement.text.lower() or body.args.get("may_be_missing"):
        return ()
    entry = path.namespace(SCHEMA_ALIAS).entry
    if entry in schemas or mirror_entries(schemas, path.database):  # A source may have such a schema.
        return ()
    return (entry,) if _requalify(body, SCHEMA_ALIAS, SCHEMA) else ()


def respell_schemas(statement: Statement, schemas: Mapping[str, TableSchema]) -> tuple[str, ...]:
    """Like `replace_alias`, for the schemas whose names have capitals."""
    body, path = statement._body, CLOCK.get().path
    is_on_schema = body.key in ("alter schema", "drop schema") or (
        body.key == "create schema" and body.args["may_exist"]
    )
    if body.args.get("may_be_missing") or not (is_on_schema or "." in statement.text):
        return ()
    capitalised = {x for x in schemas if x.startswith(SCHEMA_ENTRY) and not x.islower()}
    if not capitalised or mirror_entries(schemas, path.database):
        return ()
    absent = []
    for name, spellings in words_of(statement.reader.tokens).items():
        found = [each for each in spellings if path.namespace(each).entry in capitalised]
        if len(found) != 1 or (entry := path.namespace(name).entry) in schemas or name in _ALWAYS_PRESENT:
            continue
        subjects = (
            [x for x in body.expressions or [body.this] if x and x.name == name] if is_on_schema else []
        )
        for each in subjects:
            each.args["this"] = found[0]
        if _requalify(body, name, found[0]) or subjects:
            absent.append(entry)
    return tuple(absent)


def _requalify(body: Node, old: str, new: str) -> bool:
    """Replace a qualifier in place, and return whether it occurred."""
    qualified = [each for each in body.walk() if each.db == old]
    for each in qualified:
        written = each.args["db"]
        each.args["db"] = written.copy(this=new) if isinstance(written, Node) else new
    if body.key == "comment":  # Its name is a list of parts.
        for each in (x for x in body.expressions[-2:-1] if x.name == old):
            each.args["this"] = new
            qualified.append(each)
    return bool(qualified)
