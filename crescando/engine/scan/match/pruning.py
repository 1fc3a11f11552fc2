"""Confine an update or delete to the key range of its partition key.

A read names its key ranges in its scope. A write concerns every range of the engine, including those that it
is receiving, so its predicate must show which of them it cannot match.

Benchmark for the threshold: ``bench-paper``.
"""

from crescando.compute.expressions.constants import Constants
from crescando.compute.statement.owned_ranges import containing
from crescando.compute.statement.partition import carries_positions, position_function
from crescando.compute.statement.shape import Parameter
from crescando.engine.plan import ShapePlan
from crescando.engine.storage.table import ScanTable
from crescando.engine.validate import fits
from crescando.types import FULL_RING, Scope

PRUNED_ROWS_PER_WRITE = 1 << 12
"""Computing a ring position takes about as long as probing an index with this many rows."""


def write_scopes(table: ScanTable, plan: ShapePlan, constants: Constants) -> list[Scope] | None:
    """Return the key range, if any, in which each write can match rows; None if they should test all."""
    schema, ranges = table.schema, table.ranges
    if plan.is_insert or plan.fixes_key or ranges == (FULL_RING,) or carries_positions(schema):
        return None
    if table.n_stored < PRUNED_ROWS_PER_WRITE * constants.n:
        return None
    key = schema.column(schema.partition_key)
    parameter = _equal_parameter(plan, key.id)
    if parameter is None or parameter.type.scale != key.type.scale or key.type.is_float:
        return None
    values = constants.items(parameter.index)
    if not all(fits(key.type, each) for each in values):
        return None
    indexes = (containing(ranges, each) for each in map(position_function(schema), values))
    return [() if index < 0 else (ranges[index],) for index in indexes]


def _equal_parameter(plan: ShapePlan, column_id: int) -> Parameter | None:
    tests = (test for path in plan.comparisons if path.column == column_id for test in path.comparisons)
    return next((parameter for operator, parameter in tests if operator == "="), None)
