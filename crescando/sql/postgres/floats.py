"""The text output of floats."""

from __future__ import annotations

import math
from decimal import Decimal

import numpy as np

from crescando.sql.postgres.inputs.numbers import EXACT


def float8_text(value: float) -> str:
    """Return the shortest string that identifies a ``double precision``."""
    if 1e-4 <= abs(value) < 1e15 or value == 0:
        return repr(value).removesuffix(".0")
    return _scientific(np.float64(value))


def float4_text(value: float) -> str:
    """Return the shortest string that identifies a ``real``."""
    single = np.float32(value)
    # The real nearest to 1e-4 is slightly smaller than that.
    if 9.9999997e-5 <= abs(value) < 1e6 or value == 0:
        return np.format_float_positional(single, trim="-")
    return _scientific(single)


def _scientific(value: np.float32 | np.float64) -> str:
    plain = float(value)
    if not math.isfinite(plain):
        return str(Decimal(plain))
    string = np.format_float_scientific(value, trim="-", exp_digits=2)
    if abs(plain) < 1 << 24:
        return string
    # PostgreSQL prints more digits rather than the midpoint between two floats, as for 1e23.
    gap = abs(plain - float(np.nextafter(value, value.dtype.type(0))))
    midpoints = (gap, 2 * gap) if abs(math.frexp(plain)[0]) == 0.5 else (gap, gap)
    exact, digits = Decimal(abs(plain)), len(string.partition("e")[0].lstrip("-").replace(".", ""))
    while EXACT.multiply(2, EXACT.subtract(exact, Decimal(string).copy_abs())) in (
        midpoints[0],
        -midpoints[1],
    ):
        string = f"{plain:.{digits}e}"
        digits += 1
    return string
