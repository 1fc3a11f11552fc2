"""Splits wide decimals into digits that can be summed as integers, and turns such sums into results.

A *place* is a decimal exponent plus `POINT`, and so never negative.
"""

from collections.abc import Iterator, Sequence
from decimal import Decimal

import numpy as np

from crescando.catalog.datatypes.registry import DataError
from crescando.catalog.datatypes.vardecimal import UNROUNDED, rescaled, scale_of, unpack
from crescando.compute.columns import limbs
from crescando.compute.columns.scaled import I64, Mask
from crescando.compute.expressions.unpacked import Unpacked
from crescando.compute.expressions.values import Value, distinct_codes
from crescando.compute.expressions.wide_scalars import divide
from crescando.compute.statement.shape import Column
from crescando.errors import ReadFailedError
from crescando.schema import DataType

POINT = 112 * limbs.DIGITS
"""Exceeds the largest scale, and leaves the limbs of any sum below the reserved ones of `aggregate`."""


def digits_of(value: Unpacked) -> dict[int, I64]:
    """Return digits below 10**9 by place."""
    return {POINT - value.scale + limbs.DIGITS * n: x for n, x in enumerate(limbs.spread(value.units))}


def irregular_digits(value: Value) -> tuple[Iterator[tuple[int, I64]], I64, Mask]:
    """Like `digits_of`, for any values but NULL; also return each row's scale and whether it is NaN."""
    used, index = distinct_codes(value.data, len(value.get_dictionary()))
    numbers = list(map(unpack, value.get_dictionary().decode(used)))
    is_nan = np.array([each.is_nan() for each in numbers])
    numbers = [Decimal(0) if each.is_nan() else each for each in numbers]
    scales = np.array(list(map(scale_of, numbers)))

    def digits(scale: int) -> Iterator[tuple[int, I64]]:
        units, place = np.array([int(x.scaleb(scale, UNROUNDED)) for x in numbers], object), POINT - scale
        signs, units = np.where(units < 0, -1, 1), np.abs(units)
        while units.any():
            yield place, ((units % limbs.BASE).astype(np.int64) * signs)[index]
            units, place = units // limbs.BASE, place + limbs.DIGITS

    return digits(int(scales.max())), scales[index], is_nan[index]


def finished(
    kind: DataType, totals: Sequence[Decimal], scales: Sequence[int], counts: I64, *, is_mean: bool
) -> Column:
    """Return sums or means one by one; raise `ReadFailedError` if one does not fit `kind`."""
    pack, codes, found = kind.descriptor.pack, [], dict[bytes, int]()
    assert pack is not None
    for total, scale, count in zip(totals, scales, counts.tolist(), strict=True):
        number = rescaled(total, scale)
        try:
            stored = pack(
                divide(number, Decimal(count)) if is_mean and count and number.is_finite() else number
            )
        except DataError:
            raise ReadFailedError(
                f"sum overflow: {number:.6e} does not fit {kind.value}", sqlstate="22003"
            ) from None
        codes.append(found.setdefault(stored, len(found)))
    return Column(kind, np.array(codes, np.int32), None if counts.all() else counts > 0, tuple(found))
