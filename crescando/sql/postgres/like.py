"""Binds LIKE in CREATE TABLE."""

from collections.abc import Set

from msgspec.structs import replace

from crescando.catalog.constraints import Check, Unique
from crescando.catalog.sequences import Sequence, nextval_sql
from crescando.errors import PostgresError
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.postgres.resolver import Resolver
from crescando.sql.search_path import Name
from crescando.sql.tree import Node, identifier


def expanded(node: Node, names: Resolver) -> list[Node]:
    """Return the columns and the primary key, and a ``like`` node whose value has the other parts."""
    source, included = names.required(Name.of(node.this)).without_domain_rules(), node.value
    if source.kind == "sequence":
        raise PostgresError("42809", f'relation "{source.local_name}" is invalid in LIKE clause')
    nodes = []
    for each in source.columns:
        kind = Node("column type", -1, _column(source, each, included))
        nodes.append(Node("add column", this=identifier(each.name), to=kind, is_required=not each.nullable))
    if source.unique_key and "indexes" in included:
        nodes.append(Node("primary key", -1, {}, name="", columns=list(map(identifier, source.unique_key))))
    checks = {
        x.name: replace(x, is_valid=True)
        for x in source.constraints
        if isinstance(x, Check) and "constraints" in included
    }
    keys = (x for x in source.constraints if isinstance(x, Unique) and "indexes" in included)
    comments = (
        x for x in source.comments if x[0] in ("column", "index") or (x[0] == "constraint" and x[1] in checks)
    )
    rest = replace(
        source,
        constraints=(*checks.values(), *keys),
        indexes=source.indexes if "indexes" in included else (),
        comments=tuple(comments) if "comments" in included else (),
    )
    return [*nodes, Node("like", -1, rest)]


def _column(table: TableSchema, old: ColumnDef, included: Set[str]) -> ColumnDef:
    """A serial column shares its sequence with its copy, and an identity column does not."""
    default = old.default or (nextval_sql(Sequence(table, old).name) if old.is_serial else "")
    return ColumnDef(
        old.name,
        old.type,
        default=default if "defaults" in included else "",
        identity=old.identity if "identity" in included and not default else None,
        declared="" if old.is_serial else old.declared,
        max_length=old.max_length,
        is_normalised=old.is_normalised,
        enum=old.enum,
        domain=old.domain,
        generated=old.generated if "generated" in included else "",
    )
