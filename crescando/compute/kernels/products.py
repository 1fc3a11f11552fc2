"""The NumPy version of the kernel that multiplies floats without a loss (Dekker, 1971)."""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute.kernels.base import kernel

F64 = NDArray[np.float64]

ERROR_SCALE = 2.0**53
"""Brings errors to the magnitude of their products, which `program_format.FLOAT_LIMBS` is likely to cover."""

_SPLITTER = 2.0**27 + 1


def product_error(a: Any, b: Any) -> Any:
    """Return the exact product of two floats less the rounded one. Halves of 26 bits have exact products."""
    a_scaled, b_scaled = a * _SPLITTER, b * _SPLITTER
    a_high, b_high = a_scaled - (a_scaled - a), b_scaled - (b_scaled - b)
    a_low, b_low = a - a_high, b - b_high
    return a_high * b_high - a * b + a_high * b_low + a_low * b_high + a_low * b_low


@kernel
def multiply_exactly(a: F64, b: F64, products: F64, errors: F64) -> None:
    """Store the rounded products, and their errors times `ERROR_SCALE`."""
    with np.errstate(all="ignore"):
        products[:], errors[:] = a * b, product_error(a, b) * ERROR_SCALE
