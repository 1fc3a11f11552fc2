"""The functions with which DuckDB sums floats and vardecimals exactly; `aggregates` writes their calls.

They take chunked Arrow arrays. DuckDB sums a vardecimal as three integers, its `PARTS`: the 18 digits before
the point, and two such groups after it. Numbers with more digits, and NaN, are listed in a string instead.
"""

from collections.abc import Callable, Collection
from decimal import Decimal
from functools import reduce
from typing import Any, NamedTuple

import numpy as np

from crescando.catalog.datatypes.registry import PRECISION_MAX, DataError
from crescando.catalog.datatypes.vardecimal import UNROUNDED, VARDECIMAL, pack, scale_of, unpack
from crescando.compute.columns import limbs
from crescando.compute.expressions.distinct import extreme_rows, factorise
from crescando.compute.expressions.float_sums import nearest_floats
from crescando.compute.expressions.unpacked import Unpacked
from crescando.compute.statement.functions import Cause
from crescando.errors import ReadFailedError
from crescando.query.execute.analytic.exchange import array_of, combined, sized_decimals, value_of
from crescando.schema import DIGITS_MAX, DataType

QUOTIENT, FLOAT_TOTAL = "exact quotient", "float total"
SPLIT, TOTAL, DISTINCT_TOTAL = "numeric parts", "numeric total", "distinct total"

PARTS = "whole", "high", "low"
_FIELDS = *PARTS, "scale"

FRACTION_BITS = 90
"""The fractions of floats are summed as 128-bit integers with this many bits after the point."""

_HUGE = DataType.decimal(PRECISION_MAX, 0)
"""The type in which Arrow receives DuckDB's sums of integers."""


def quotient(totals: Any, fractions: Any, divisors: Any) -> Any:
    """Return the floats nearest to ``(total + fraction) / divisor``, for Arrow arrays without NULLs."""
    import pyarrow as pa

    results = []
    rows = zip(totals.to_pylist(), fractions.to_pylist(), divisors.to_pylist(), strict=True)
    for total, fraction, divisor in rows:
        whole, _, decimals = total.partition(".")
        units = (int(whole + decimals) << FRACTION_BITS) + int(fraction)
        results.append(units / (divisor * 10 ** len(decimals) << FRACTION_BITS))
    return pa.array(results, pa.float64())


def _words(chunks: Any) -> Any:
    """Return 128-bit integers as four rows of digits in base 2**32, of which the last has the sign."""
    array = combined(chunks)
    words = np.frombuffer(array.buffers()[1], np.int32, 4 * len(array), 16 * array.offset)
    digits = words.reshape(-1, 4).T.astype(np.int64)
    digits[:3] &= 0xFFFFFFFF
    return digits


def _float_totals(wholes: Any, fractions: Any) -> Any:
    import pyarrow as pa

    digits, (place, shift) = np.zeros((6, len(wholes)), np.int64), divmod(FRACTION_BITS, 32)
    digits[:4] = _words(fractions)
    digits[place:] += _words(wholes) << shift
    return pa.array(nearest_floats(digits, -FRACTION_BITS))


def _split(chunks: Any) -> Any:
    import pyarrow as pa

    x = value_of(chunks, VARDECIMAL)
    kind = pa.struct([*((name, pa.int64()) for name in _FIELDS), ("longer", pa.string())])
    if (
        not isinstance(x, Unpacked)
        or x.scale > 2 * DIGITS_MAX
        or limbs.exceeds(x.units, x.scale + DIGITS_MAX).any()
    ):
        return pa.array([each and _parts_of(unpack(each)) for each in chunks.to_pylist()], kind)
    sizes, is_negative = limbs.absolute(x.units)
    digits = limbs.spread(limbs.shifted(sizes, 2 * DIGITS_MAX - x.scale)) + [np.zeros(1, np.int64)] * 5
    signs, is_null = np.where(is_negative, -1, 1), None if x.valid is None else ~x.valid
    parts = [(digits[n + 1] * limbs.BASE + digits[n]) * signs for n in (4, 2, 0)]
    arrays = [pa.array(each, mask=is_null) for each in (*parts, np.full(x.n_rows, x.row_scales, np.int64))]
    return pa.StructArray.from_arrays([*arrays, pa.nulls(x.n_rows, pa.string())], fields=list(kind))


def _parts_of(x: Decimal) -> tuple[int | str | None, ...]:
    if x.is_nan() or x.adjusted() >= DIGITS_MAX or scale_of(x) > 2 * DIGITS_MAX:
        return 0, 0, 0, 0, f"{x:f}"
    parts = (int(UNROUNDED.remainder(x.scaleb(DIGITS_MAX * n, UNROUNDED), 10**DIGITS_MAX)) for n in range(3))
    return *parts, scale_of(x), None


def _totals(whole: Any, high: Any, low: Any, largest_scales: Any, longer: Any) -> Any:
    """Add the sums of `PARTS` and the longer numbers."""
    import pyarrow as pa

    scales = value_of(largest_scales, DataType.INT64)
    units, scale = [np.zeros(len(whole), np.int64)], int(scales.data.max(initial=0))
    for n, part in enumerate((whole, high, low)):
        if scale > DIGITS_MAX * (n - 1):  # Beyond the scale, all digits are zero.
            units = limbs.add(units, limbs.shifted(sized_decimals(part, _HUGE).units, scale - DIGITS_MAX * n))
    totals = array_of(Unpacked(VARDECIMAL, units, scale, scales.data, scales.valid))
    if longer.null_count == len(longer):
        return totals
    stored = totals.to_pylist()
    for row, listed in enumerate(longer.to_pylist()):
        if listed:
            stored[row] = _stored_sum([unpack(stored[row]), *map(Decimal, listed.split(","))])
    return pa.array(stored, pa.binary())


def _distinct_sums(chunks: Any) -> Any:
    """Sum lists of distinct stored vardecimals. Of equal numbers, the one with the smallest scale counts."""
    import pyarrow as pa

    listed = combined(chunks)
    numbers = value_of(pa.chunked_array([listed.flatten()]), VARDECIMAL)
    if not isinstance(numbers, Unpacked):
        return pa.array(map(_irregular_distinct_sum, listed.to_pylist()), pa.binary())
    groups = np.repeat(np.arange(len(listed)), listed.value_lengths().fill_null(0).to_numpy())
    if numbers.valid is not None:
        groups, numbers = groups[numbers.valid], numbers.take(numbers.valid)
    scales = None
    if numbers.scales is not None:
        firsts, ids = factorise([groups, *numbers.units])
        kept = extreme_rows(ids, len(firsts), numbers.scales, greatest=False)
        groups, numbers = groups[kept], numbers.take(kept)
        scales = np.zeros(len(listed), numbers.row_scales.dtype)
        np.maximum.at(scales, groups, numbers.row_scales)
    digits = limbs.spread(numbers.units)
    sums = [np.zeros(len(listed), np.int64) for _ in digits]
    for total, each in zip(sums, digits, strict=True):
        np.add.at(total, groups, each)
    valid = np.bincount(groups, minlength=len(listed)) > 0
    return array_of(Unpacked(VARDECIMAL, limbs.carried(sums), numbers.scale, scales, valid))


def _irregular_distinct_sum(stored: list[bytes | None] | None) -> bytes | None:
    return _stored_sum(dict.fromkeys(map(unpack, sorted(filter(None, stored or ())))))


def _stored_sum(numbers: Collection[Decimal]) -> bytes | None:
    try:
        return pack(reduce(UNROUNDED.add, numbers)) if numbers else None
    except DataError as error:
        raise ReadFailedError(f"{Cause.of(error).message} in sum") from None


class Helper(NamedTuple):
    """A function with DuckDB's names of its types. With the default handling, it receives no NULL."""

    body: Callable[..., Any]
    arguments: tuple[str, ...]
    result: str
    null_handling: str = "special"


HELPERS = {
    QUOTIENT: Helper(quotient, ("VARCHAR", "VARCHAR", "BIGINT"), "DOUBLE", "default"),
    FLOAT_TOTAL: Helper(_float_totals, ("HUGEINT", "HUGEINT"), "DOUBLE", "default"),
    SPLIT: Helper(_split, ("BLOB",), f"STRUCT({', '.join(f'{x} BIGINT' for x in _FIELDS)}, longer VARCHAR)"),
    TOTAL: Helper(_totals, ("HUGEINT", "HUGEINT", "HUGEINT", "BIGINT", "VARCHAR"), "BLOB"),
    DISTINCT_TOTAL: Helper(_distinct_sums, ("BLOB[]",), "BLOB"),
}
