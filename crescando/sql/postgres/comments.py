"""Binds COMMENT; `crescando.query.ddl.comments` executes it."""

from crescando.catalog.names import DATABASE_ENTRY, Namespace, has_database
from crescando.catalog.namespaces import new_entry
from crescando.catalog.remarks import parts_of
from crescando.catalog.sequences import find_sequence
from crescando.errors import PostgresError
from crescando.schema import TableSchema
from crescando.sql.dialects import SYSTEM_SCHEMAS
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.resolver import Resolver
from crescando.sql.search_path import Name
from crescando.sql.tree import Node


def bind_comment(node: Node, names: Resolver) -> None:
    """Make the statement a ``set comment``, whose value is an entry and an item of its `comments`."""
    if not (kind := node.text("kind")):
        return
    local, schema, database = [*(each.name for each in reversed(node.expressions)), "", ""][:3]
    name, part = Name(local, schema, database), node.text("part")
    if (local if kind == "schema" else schema) in SYSTEM_SCHEMAS:
        raise unsupported("a comment on a system object")
    if kind == "database" and not has_database(names.schemas, local):
        return  # As in PostgreSQL: an old dump can be restored under another name.
    if schema:
        names.check_database(name)
        names.namespace(schema)
    entry = _entry("domain" if node.args.get("of_domain") else kind, name, names)
    if kind == "sequence" and (found := find_sequence(names.schemas, entry.stored_name)):
        entry, part = found.host, "" if found.is_entry else found.column.name
    elif kind == "index":
        part = local
    elif part and (kind, part) not in parts_of(entry):
        sqlstate = "42703" if kind == "column" else "42704"
        raise PostgresError(sqlstate, f'{kind} "{part}" of {entry.kind} "{name}" does not exist')
    names.used[entry.name] = names.schemas.get(entry.name)
    node.key, node.value = "set comment", (entry, (part and kind, part, node.value))


def _entry(kind: str, name: Name, names: Resolver) -> TableSchema:
    """Find an object. A built-in database or schema gets its entry with its first comment."""
    if kind == "database":
        return new_entry(DATABASE_ENTRY + name.local, Namespace(name.local))
    if kind == "schema":
        if (namespace := names.namespace(name.local)).is_temporary:
            raise unsupported("a comment on a temporary schema")
        return new_entry(namespace.entry, namespace)
    if kind in ("type", "domain"):
        if not (entry := names.type(name)):
            raise PostgresError("42704", f'type "{name}" does not exist')
        if kind == "type" and not entry.defined_type:
            raise unsupported("a comment on a row type", "Use COMMENT ON TABLE.")
        if entry.defined_type and (kind == "type" or entry.columns[0].domain):
            return entry
    elif (table := names.index(name)) and kind == "index":
        return table
    elif names.relation(name) or not table:
        entry = names.required(name)
        if entry.kind == kind or (kind in ("column", "constraint") and entry.is_listed):
            return entry
    wanted = {"index": "an index", "column": "a table or view", "constraint": "a table"}.get(
        kind, f"a {kind}"
    )
    raise PostgresError("42809", f'"{name}" is not {wanted}')
