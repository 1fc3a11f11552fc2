"""Writes the SQL of aggregates for `scalars`, correcting those in which DuckDB's result differs.

Sums and means are rounded as in the storage engine, and corr or regr of a constant is NULL. Float sums
that are DISTINCT or random (`is_native`), or have a value outside `_FLOAT_RANGE`, use DuckDB's own, which
depends on the row order.
"""

from collections.abc import Callable, Sequence

from crescando.catalog.datatypes.registry import PRECISION_MAX
from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.compute.functions.floats import DUCKDB_FAILURE
from crescando.compute.statement.functions import aggregate_type
from crescando.query.execute.analytic import sums
from crescando.query.execute.analytic.sums import QUOTIENT as QUOTIENT
from crescando.query.execute.analytic.sums import quotient as quotient
from crescando.query.execute.analytic.terms import FLOAT_DIGITS, Bindings, Callback
from crescando.schema import DataType

Aggregate = Callable[..., str]
"""Returns the SQL of an aggregate, given its name and arguments, with the clauses of the user's call."""

_INT = DataType.INT64

_FLOAT_RANGE = "1e-11 AND 1e18"
"""The magnitudes at which all 53 bits of a float fit the integers that are summed."""

_VARIANCES = {
    "corr": ("regr_sxx", "regr_syy"),
    "regr_slope": ("regr_sxx",),
    "regr_intercept": ("regr_sxx",),
}
"""The sums of squares that each function divides by."""


def corrected(name: str, args: Sequence[str], kind: DataType, is_native: bool, call: Aggregate) -> str:
    """Return the SQL of an aggregate whose first argument has the type `kind`."""
    if name in ("value_below", "value_above"):
        value, fraction = args
        rounding = "floor" if name == "value_below" else "ceil"
        index = f"TRY_CAST({rounding}({fraction} * ({call('count', value)} - 1)) AS BIGINT)"
        return f"({call('list', value)})[{index} + 1]"
    if name == "total":
        return f"coalesce({corrected('sum', args, kind, is_native, call)}, 0)"
    if name in _VARIANCES:
        is_undefined = " OR ".join(f"{call(each, *args)} = 0" for each in _VARIANCES[name])
        return f"CASE WHEN {is_undefined} THEN NULL ELSE {call(name, *args)} END"
    if name in ("var_pop", "stddev_pop"):  # DuckDB returns 0 for a single value, even infinity or NaN.
        return f"({call(name, *args)} + 0 * {call('max', *args)})"
    if name == "avg" and kind.is_exact:
        return _exact_mean(call("sum", *args), call("count", *args), kind.scale)
    if name in ("sum", "avg") and kind.is_float and not is_native:
        return _float_sum(name, f"CAST({args[0]} AS DOUBLE)", call)
    return call(name, *args)


def percentile_of(is_continuous: bool, values: str, fraction: str) -> str:
    """Return a percentile of a sorted list without NULLs. DuckDB's own need a constant fraction."""
    if not is_continuous:
        position = f"CAST(ceil({fraction} * len({values})) AS BIGINT)"
        return f"({values})[{position} + CAST({position} = 0 AS BIGINT)]"
    position = f"({fraction} * (len({values}) - 1))"
    low, high = (f"({values})[CAST({each}({position}) AS BIGINT) + 1]" for each in ("floor", "ceil"))
    share = f"({position} - floor({position}))"
    return f"CASE WHEN {share} = 0 THEN {low} ELSE {low} + {share} * ({high} - {low}) END"


def checked_sum(total: str, x: str, call: Aggregate) -> str:
    """Make a sum or mean of floats report an overflow."""
    is_lost = f"NOT isfinite({total}) AND {call('bool_and', f'isfinite({x})')}"
    return f"CASE WHEN {is_lost} THEN {DUCKDB_FAILURE} ELSE {total} END"


def wide_sum(
    name: str, x: str, kind: DataType, is_distinct: bool, call: Aggregate, bindings: Bindings
) -> str:
    """Return the SQL of ``sum`` or ``avg`` of wide decimals. With DISTINCT, `x` still has its spelling."""
    result, counted = aggregate_type("sum", kind), bindings.key(x, kind) if is_distinct else x
    if result is not VARDECIMAL:
        total = f"CAST({call('sum', x)} AS {result.descriptor.duckdb})"
    elif is_distinct:
        listed = call("list", bindings.converted(x, kind, VARDECIMAL))
        total = f'"{sums.DISTINCT_TOTAL}"({listed})'
    elif x in bindings.splits and (split := bindings.splits[x]()):
        kinds, counted = (DataType.decimal(PRECISION_MAX, split.scale), _INT), split.number
        parts = call("sum", split.number), call("max", split.own_scale)
        total = bindings.call(Callback("numeric_round", kinds, result), parts)
    else:
        total = _sum_of_parts(bindings.converted(x, kind, VARDECIMAL), call)
    if name == "sum":
        return total
    return bindings.call(Callback("div", (result, _INT), VARDECIMAL), [total, call("count", counted)])


def _sum_of_parts(x: str, call: Aggregate) -> str:
    parts = f'("{sums.SPLIT}"({x}))'
    totals = [call("sum", f"{parts}.{each}") for each in sums.PARTS]
    totals += call("max", f"{parts}.scale"), call("string_agg", f"{parts}.longer")
    return f'"{sums.TOTAL}"({", ".join(totals)})'


def _exact_mean(total: str, count: str, scale: int) -> str:
    """Divide with one rounding: in DuckDB if floats hold both operands exactly, and else in Python."""
    units, divisor = f"round(CAST({total} AS DOUBLE) * 1e{scale})", f"({count} * 1e{scale})"
    return (
        f"CASE WHEN greatest(abs({units}), {divisor}) < 1e{FLOAT_DIGITS} THEN {units} / nullif({divisor}, 0) "
        f"""ELSE "{QUOTIENT}"(CAST({total} AS VARCHAR), '0', {count}) END"""
    )


def _float_sum(name: str, x: str, call: Aggregate) -> str:
    """Sum the whole and fractional parts as integers, so that the row order cannot affect the result."""
    fits = call("bool_and", f"{x} = 0 OR abs({x}) BETWEEN {_FLOAT_RANGE}")
    whole = call("sum", f"TRY_CAST(trunc({x}) AS BIGINT)")
    fraction = call("sum", f"TRY_CAST(({x} - trunc({x})) * pow(2, {sums.FRACTION_BITS}) AS HUGEINT)")
    exact = f'"{sums.FLOAT_TOTAL}"({whole}, {fraction})'
    if name == "avg":
        exact += f" / {call('count', x)}"  # The engine also divides the rounded sum.
    return f"CASE WHEN {fits} THEN {exact} ELSE {call(name, x)} END"
