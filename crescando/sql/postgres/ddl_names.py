"""Replaces the names in DDL by stored names, before the rest of the binder sees them.

`PostgresParser.relation` gives each such name a ``role``: "relation", "type" or "index".
"""

from crescando.catalog.names import Namespace, marker_of, namespace_of
from crescando.catalog.namespaces import ON_COMMIT
from crescando.errors import PostgresError
from crescando.schema import TableSchema
from crescando.sql.dialects import SYSTEM_SCHEMAS
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.resolver import Resolver
from crescando.sql.search_path import TEMPORARY, Name
from crescando.sql.tree import QUERIES, Node, identifier

_MISSING = "crescando$missing$"
"""Precedes the name of a missing object that would otherwise be the stored name of another."""

_ROLES = {"type": "type", "domain": "type", "index": "index"}


def resolve_names(node: Node, names: Resolver) -> None:
    """Resolve the names of a statement in place, except those of its query."""
    verb, _, kind = node.key.partition(" ")
    parts = list(node.walk(lambda each: each.key in QUERIES))
    written = {each: Name.of(each) for each in parts if "role" in each.args}
    own, new = written.get(node.this), ""
    if own and verb == "create" and kind != "index":
        new = node.this.args["this"] = names.created(own, is_temporary=node.args["is_temporary"])
        del written[node.this]
    for each, name in written.items():
        is_subject = verb != "create" and (each is node.this or each in node.expressions)
        if name.schema in SYSTEM_SCHEMAS:
            raise unsupported(f"the schema {name.schema} in this statement", position=name.position)
        names.check_database(name)
        if name.schema and not node.args.get("may_be_missing"):
            names.namespace(name.schema)
        each.args["this"] = _stored(name, (is_subject and _ROLES.get(kind)) or each.args["role"], names, new)
    if own is None:
        return
    namespace = namespace_of(node.name, names.schemas)
    if namespace.is_temporary and _ROLES.get(kind) == "type":
        raise unsupported(f"a temporary {kind}")
    if node.args.get("on_commit") and not namespace.is_temporary:
        raise PostgresError("42P16", "ON COMMIT can only be used on temporary tables")
    for each in parts:
        if each.key == "column" and each.table == own.local and each.db in ("", namespace.schema):
            each.args.update(table=identifier(node.name), db=None)
        elif each.key == "foreign key" and each.table in names.schemas:
            options = names.schemas[node.name].options if node.name in names.schemas else ()
            _require_same_lifetime(
                namespace, dict(options).get(ON_COMMIT, node.text("on_commit")), names.schemas[each.table]
            )
        elif each.key == "rename" and kind != "index":
            each.args["to"] = identifier(_renamed(each, namespace, own.local, names))
            if "schema" in each.args and each.text("to") == node.name:
                each.key, each.value = "ignored", "owner to"


def _stored(name: Name, role: str, names: Resolver, new: str) -> str:
    """Return the stored name of an object, which may be `new`. That of a missing one is not in use."""
    searched = names.searched(name)
    if searched and searched[0].is_temporary and searched[0].prefix + name.local == new:
        return new  # The lookup would fail if it replaces a lost object.
    found = {"relation": names.relation, "type": names.type, "index": names.index}[role](name)
    for namespace in searched:
        if (stored := namespace.prefix + name.local) == new or (found and found.namespace == namespace):
            return stored
    for namespace in (each for each in searched if not each.is_temporary):
        stored = namespace.prefix + name.local
        if namespace_of(stored, names.schemas) == namespace and not marker_of(stored):
            return stored
    return f"{_MISSING}{name}"


def _renamed(action: Node, namespace: Namespace, local: str, names: Resolver) -> str:
    if not (schema := action.text("schema")):
        return names.stored(namespace, action.text("to"))
    if schema == TEMPORARY or namespace.is_temporary or names.namespace(schema).is_temporary:
        raise PostgresError("0A000", "cannot move objects into or out of temporary schemas")
    return names.stored(names.namespace(schema), local)


def _require_same_lifetime(own: Namespace, on_commit: str, referenced: TableSchema) -> None:
    if (ON_COMMIT, "delete rows") in referenced.options and on_commit not in ("delete rows", "drop"):
        raise PostgresError("0A000", "unsupported ON COMMIT and foreign key combination")
    if own.is_temporary != referenced.namespace.is_temporary:
        kind = "temporary" if own.is_temporary else "permanent"
        raise PostgresError("42P16", f"constraints on {kind} tables may reference only {kind} tables")


def bind_schema_definition(node: Node, names: Resolver) -> None:
    """Set the value of a statement on schemas: the new one, the old and the new one, or those to drop."""
    path = names.path
    if node.key == "create schema":
        node.value = [_new_schema(node.name or path.user, names)]
        return
    node.value = []
    for each in node.expressions or [node.this]:
        namespace = path.namespace(each.name)
        is_discard = node.key == "drop schema" and each.name == path.temporary
        if each.name == TEMPORARY:
            raise PostgresError("3F000", f'schema "{each.name}" does not exist', hint="Use DISCARD TEMP.")
        if namespace.schema in SYSTEM_SCHEMAS or (namespace.is_temporary and not is_discard):
            raise PostgresError("2BP01", f"schema {each.name} is required by the database system")
        node.value.append(namespace if node.args.get("may_be_missing") else names.namespace(each.name))
    if "to" in node.args:
        node.value.append(_new_schema(node.text("to"), names))
    elif node.key == "alter schema":
        node.key = "owner"


def _new_schema(name: str, names: Resolver) -> Namespace:
    if name.startswith("pg_"):
        detail = 'The prefix "pg_" is reserved for system schemas.'
        raise PostgresError("42939", f'unacceptable schema name "{name}"', detail=detail)
    return names.path.namespace(name)
