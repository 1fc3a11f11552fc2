"""Binds IN with a list. A long one that the store would expand into comparisons becomes a subquery."""

from collections.abc import Sequence

from msgspec.structs import replace

from crescando.sql.postgres import meanings, operators
from crescando.sql.postgres.scope import numbered, selected_from
from crescando.sql.postgres.types import RECORD
from crescando.sql.postgres.values import Value, common_type, widened
from crescando.sql.tree import Node

_KEYS_MAX = 64
"""The items of a list for which comparison keys are computed one by one."""

_FIELDS_MAX = 4000
"""The fields in a list of rows. Their comparisons can use an index, but must fit into one expression."""


def among(value: Value, items: Sequence[Value]) -> Node:
    """Like `operators.among`, for a list of any length."""
    test = operators.among(value, items)  # It also checks the types.
    if len(items) <= _KEYS_MAX or test.key != "in":
        return test
    is_row = value.type == RECORD
    tested = value.items if is_row else [value]
    rows = [each.items if is_row else [each] for each in items]
    if not all(_is_constant(each) for row in rows for each in row):
        return test
    if is_row and len(rows) * len(tested) <= _FIELDS_MAX:
        return test
    if not is_row and not any(each.key == "function" for each in test.expressions):
        return test  # The store looks plain constants up in a set.
    return _among_values(tested, rows)


def _is_constant(item: Value) -> bool:
    """Return whether an item is given by a statement. A check or a default cannot have a subquery."""
    if item.literal:
        return not item.literal.inputs.is_stored
    return item.is_null or item.parameter is not None


def _among_values(tested: Sequence[Value], rows: Sequence[Sequence[Value]]) -> Node:
    """Return ``key(x) IN (SELECT key(item) FROM (VALUES ...))``."""
    columns, outputs = [], []
    for value, items in zip(tested, zip(*rows, strict=True), strict=True):
        kind = common_type([value, *items], "IN").base
        columns.append([widened(each, kind).node for each in items])
        outputs.append(replace(Value.of(kind), meaning=meanings.common([value, *items])))
    listed = [Node("tuple", expressions=list(row)) for row in zip(*columns, strict=True)]
    fields = numbered(outputs)
    pairs = [operators.comparable(pair, "=") for pair in zip(tested, fields, strict=True)]
    keys = [replace(key, name="key") for _, key in pairs]
    query = selected_from(Node("values", expressions=listed), fields, keys)
    left = [key.node for key, _ in pairs]
    return Node(
        "in",
        this=left[0] if len(left) == 1 else Node("tuple", expressions=left),
        query=Node("subquery", this=query),
    )
