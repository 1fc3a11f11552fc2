"""Computes the key ranges that operations of one shape can touch, which decide where they are sent.

The result is never narrower than that of `crescando.compute.statement.ranges.key_ranges`, the general path.
Two common cases are faster: a predicate that does not mention the partition key covers the whole ring, and
the positions for an equality on it are computed for a whole batch at once.
"""

from collections.abc import Sequence
from typing import Any

from crescando.compute.statement.partition import position_function, positions_of
from crescando.compute.statement.partitioner import RejectedKeyError
from crescando.compute.statement.ranges import key_constant, key_ranges, number_of, ranges_of_table
from crescando.compute.statement.shape import Apply, ColumnRef, Parameter, Term
from crescando.schema import TableSchema
from crescando.sql.constant import INTEGER_RANGE
from crescando.types import KeyRange

Ranges = tuple[KeyRange, ...]

_NO_MATCH: Ranges = (KeyRange(0, 0),)
"""The range of an operation that no row can match. Some storage process must still return its result."""


class RangeResolver:
    """Finds the key ranges that operations with one predicate can touch.

    `fixed_ranges` has the ranges if they do not depend on the parameters, and is otherwise empty.
    """

    def __init__(self, schema: TableSchema, where: Term | None) -> None:
        self._schema = schema
        self._where = where
        self.fixed_ranges: Ranges = ranges_of_table(schema)
        self._point: Parameter | None = None
        if where is None or not schema.partition_key or schema.is_reference:
            return
        self._key = schema.column(schema.partition_key)
        if _uses_column(where, self._key.id):
            self.fixed_ranges = ()
        self._point = _point_parameter(where, self._key.id)
        self._position = position_function(schema)
        self._fitting = range(0)
        """The values of an integer parameter that are also values of a narrower key."""
        if self._point is not None and self._point.type.is_integer and self._key.type.is_integer:
            low, high = INTEGER_RANGE[self._key.type]
            self._fitting = range(low, high + 1)

    def ranges_of(self, parameters: tuple[Any, ...]) -> Ranges:
        """Return the ranges of one operation."""
        point = self._point
        if point is None:
            return key_ranges(self._schema, self._where, parameters)
        key = parameters[point.index]
        if point.type is not self._key.type and not (type(key) is int and key in self._fitting):
            key = key_constant(self._key.type, number_of(point.type, key))
        if key is None:
            return _NO_MATCH
        try:
            position = self._position(key)
        except RejectedKeyError:
            return ranges_of_table(self._schema)
        return (KeyRange(position, position),)

    def ranges(self, parameters: Sequence[tuple[Any, ...]]) -> list[Ranges]:
        """Return the ranges of each operation, given its physical parameters."""
        if self.fixed_ranges:
            return [self.fixed_ranges] * len(parameters)
        point, kind = self._point, self._key.type
        if point is None or len(parameters) == 1:
            return list(map(self.ranges_of, parameters))
        keys = [each[point.index] for each in parameters]
        if point.type is not kind:
            keys = [key_constant(kind, number_of(point.type, key)) for key in keys]
        ranges = dict.fromkeys(keys, _NO_MATCH)
        if distinct := [key for key in ranges if key is not None]:
            try:
                positions = positions_of(self._schema, distinct).tolist()
            except RejectedKeyError:
                return list(map(self.ranges_of, parameters))
            ranges.update(zip(distinct, zip(map(KeyRange, positions, positions)), strict=True))
        return list(map(ranges.__getitem__, keys))


def _uses_column(term: Term, column: int) -> bool:
    pending = [term]
    while pending:
        each = pending.pop()
        if isinstance(each, ColumnRef) and each.column == column:
            return True
        if isinstance(each, Apply):
            pending.extend(each.args)
    return False


def _point_parameter(where: Term, column: int) -> Parameter | None:
    """Return the parameter of a conjunct ``column = parameter``, if there is one."""
    conjuncts = where.args if isinstance(where, Apply) and where.op == "and" else (where,)
    for each in conjuncts:
        if isinstance(each, Apply) and each.op == "=":
            left, right = each.args
            if isinstance(left, ColumnRef) and left.column == column and isinstance(right, Parameter):
                return right
    return None
