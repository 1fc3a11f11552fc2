"""Recognizes ``RETURNING xmax = 0``, by which clients find the rows that an upsert has inserted.

The store has no transaction ids in its rows, so it supports only the comparisons of ``xmax`` with zero.
"""

from typing import NamedTuple

from crescando.catalog.constraints import Unique
from crescando.errors import PostgresError
from crescando.schema import TableSchema
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.values import NULL
from crescando.sql.tree import Node, column, literal

XMAX = "xmax"

_MIRRORED = {"eq": "eq", "neq": "neq", "gt": "lt", "lt": "gt", "gte": "lte", "lte": "gte"}
_INTEGERS = frozenset({"int4", "int8", "numeric"})
_STRINGS = frozenset({"text", "varchar"})


class XmaxTest(NamedTuple):
    """A comparison of the `column` ``xmax`` with a literal or parameter, which must be `zero`."""

    column: Node
    zero: Node
    is_for_inserted: bool
    """Whether it is true for an inserted row, and not for an updated one."""
    is_string: bool


def xmax_test(node: Node) -> XmaxTest | None:
    """Return the parts of an expression such as ``xmax = 0`` or ``xmax::text::int > 0``."""
    if node.key not in _MIRRORED:
        return None
    sides = ((node.key, node.this, node.expression), (_MIRRORED[node.key], node.expression, node.this))
    for comparison, left, right in sides:
        (tested, casts), (zero, _) = _without_casts(left), _without_casts(right)
        is_xmax = tested.key == "column" and tested.name == XMAX
        if not is_xmax or zero.key not in ("number", "string", "placeholder"):
            continue
        is_number = bool(casts) and casts[0] in _INTEGERS
        if comparison in ("eq", "neq") or (is_number and comparison in ("gt", "lte")):
            return XmaxTest(tested, zero, comparison in ("eq", "lte"), bool(casts) and not is_number)
    return None


def _without_casts(node: Node) -> tuple[Node, list[str]]:
    """Remove the casts that keep zero distinct from other numbers; return their types, outermost first."""
    casts = []
    while node.key in ("paren", "cast"):
        if node.key == "cast":
            kind = node.args["to"].value
            if not kind or kind != kind.base or kind.name not in (*_INTEGERS, *_STRINGS, "int2", "oid"):
                break
            casts.append(kind.name)
        node = node.this
    return node, casts


def is_inserted(insert: Node, schema: TableSchema, alias: str, position: int) -> Node:
    """Return the condition in RETURNING that an INSERT has added a row, instead of updating one."""
    conflict = insert.args.get("conflict")
    replaces = insert.text("alternative") == "replace" and schema.declared_key
    if not (replaces or (conflict and conflict.expressions)):
        return literal(True)
    if alias == "old":  # It would hide the row's previous version.
        raise unsupported('xmax of a table that is called "old"', "Give the table another alias.", position)
    name = _present_column(conflict, schema, position) if conflict else schema.declared_key[0]
    return Node("is", this=column("old", name), expression=NULL.node)


def _present_column(conflict: Node, schema: TableSchema, position: int) -> str:
    """Return a column that is not NULL in any row that causes a conflict."""
    names = [each.name for each in schema.columns if not each.nullable]
    keys = [each for each in schema.enforced if isinstance(each, Unique)]
    if all(each.are_nulls_distinct for each in keys):
        names += (each.name for each in conflict.args.get("keys", ()) if each.key == "column")
        names += (x.columns[0] for x in keys if x.is_on_columns and x.name == conflict.text("constraint"))
    if not names:
        hint = f'Declare a column of table "{schema.name}" NOT NULL.'
        raise unsupported("xmax with a conflict target that can match a row of NULLs", hint, position)
    return names[0]


def refusal(position: int) -> PostgresError:
    """Return the error for any other use of the column."""
    hint = "Only the RETURNING list of an INSERT can compare it with 0, to find the rows that are new."
    return unsupported("this use of the system column xmax", hint, position)
