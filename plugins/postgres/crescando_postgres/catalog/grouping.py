"""Finds the primary keys without which a view's GROUP BY is invalid. A dump must restore them first."""

from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache

from crescando.schema import TableSchema
from crescando.sql.aggregates import SIGNATURES
from crescando.sql.parser import parse
from crescando.sql.tree import Node


def grouped_by_key(view: TableSchema, schemas: Mapping[str, TableSchema]) -> Iterator[TableSchema]:
    """Yield the tables that are grouped by their primary key, and whose other columns are used ungrouped."""
    for name, grouped, others in _groupings(view.view) if "group" in view.view.lower() else ():
        table = schemas.get(name)
        if (
            table
            and table.unique_key
            and grouped >= {*table.unique_key}
            and others & {"*", *table.column_names}
        ):
            yield table


@lru_cache(maxsize=1024)
def _groupings(sql: str) -> list[tuple[str, set[str], set[str]]]:
    """Return each table of a grouped query, with the grouped and ungrouped columns that can be its own."""
    selects = (x for x in parse(sql).tree.walk() if x.key == "select" and x.args.get("group"))
    return [each for select in selects for each in _tables(select)]


def _tables(select: Node) -> Iterator[tuple[str, set[str], set[str]]]:
    outputs = {n: x.this if x.key == "alias" else x for n, x in enumerate(select.expressions, 1)}
    keys = [outputs.get(x.value, x) if x.key == "literal" else x for x in select.args["group"].expressions]

    def is_grouped(node: Node) -> bool:
        is_aggregate = node.key == "function" and node.this in SIGNATURES and not node.args.get("over")
        return is_aggregate or any(map(node.equals, keys))

    clauses = *outputs.values(), *map(select.args.get, ("having", "qualify", "order"))
    used = [node for each in clauses if each for node in each.walk(is_grouped)]
    for table in (each for each in select.walk() if each.key == "table"):
        grouped = _names(keys, table)
        yield table.name, grouped, _names(used, table) - grouped


def _names(nodes: Iterable[Node], table: Node) -> set[str]:
    """Return the columns that can be a table's, with ``*`` for all."""
    own = (x for x in nodes if x.key in ("column", "star") and x.table in ("", table.alias or table.name))
    return {"*" if each.is_star else each.name for each in own}
