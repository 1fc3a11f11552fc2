"""Moves the condition of a lateral join into its right input, because DuckDB allows no subquery in ON.

A long IN list is such a subquery, and the length of a list parameter is known only here.
"""

from crescando.query.execute.analytic.fields import FromItem
from crescando.query.logical import plan, walk


def needs_inner_filter(join: plan.Join, condition: str) -> bool:
    """Return whether a join is lateral, and the SQL of its condition has a subquery."""
    if join.side not in ("INNER", "LEFT") or "SELECT " not in condition:
        return False
    return any(map(walk.is_dependent, walk.leaves(join.right)))


def filtered_item(item: FromItem, condition: str) -> FromItem:
    """Return the rows of an item that satisfy a condition. The SQL of its columns stays valid."""
    relations = list(dict.fromkeys(each.sql.partition(".")[0] for fields in item.tables for each in fields))
    rows = f"FROM {item.sql} WHERE {condition}"
    if len(relations) == 1:
        return item._replace(sql=f"LATERAL (SELECT * {rows}) AS {relations[0]}")
    # Each relation of a nested join becomes a struct, whose fields are written as its columns were.
    return item._replace(sql=f"LATERAL (SELECT {', '.join(relations)} {rows})")
