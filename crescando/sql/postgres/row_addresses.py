"""Binds the ranges of ``ctid`` by which a reader, such as DuckDB's, divides a table among its connections.

Rows have no addresses. All count as lying within the first page, so ranges that cover a table return each
row once, and one statement reads them all.
"""

import re

from crescando.errors import PostgresError
from crescando.sql.postgres.bound_values import Inputs, LiteralSlot
from crescando.sql.postgres.literals import unsupported
from crescando.sql.tree import Node

NAME = "ctid"

_PAGE_START = re.compile(r"\((\d{1,10}), ?0\)")
_PAGE_MAX = (1 << 32) - 1


def refusal(position: int) -> PostgresError:
    """Return the error for any other use of the column."""
    hint = "Rows have no addresses; identify them by a key. A query can select a range of whole pages."
    return unsupported(f"this use of the system column {NAME}", hint, position)


def is_range(condition: Node) -> bool:
    """Return whether a condition has the form ``ctid BETWEEN ...``."""
    return condition.key == "between" and condition.this.key == "column" and condition.this.name == NAME


def has_all_rows(condition: Node, inputs: Inputs) -> bool:
    """Return whether a range has all rows of its table. Any other has none."""
    first, end = (_page(condition.args[each], inputs) for each in ("low", "high"))
    return first == 0 < end


def _page(bound: Node, inputs: Inputs) -> int:
    """Return the page whose start a constant is. No row has such an address, so ranges can share it."""
    if bound.key == "cast" and bound.args["to"].this == "tid":
        bound = bound.this
    if bound.key == "string":
        found = _PAGE_START.fullmatch(LiteralSlot(inputs, bound.value, bound.start).pinned())
        if found and int(found[1]) <= _PAGE_MAX:
            return int(found[1])
    raise refusal(bound.start + 1)
