"""The `kernel` marker and the array types that kernels use."""

from collections.abc import Callable
from typing import Any, TypeVar

import numpy as np
from numpy.typing import NDArray

I32 = NDArray[np.int32]
I64 = NDArray[np.int64]
U8 = NDArray[np.uint8]
U32 = NDArray[np.uint32]
U64 = NDArray[np.uint64]
Mask = NDArray[np.bool_]

F = TypeVar("F", bound=Callable[..., Any])


def kernel[F: Callable[..., Any]](function: F) -> F:
    """Mark a NumPy function that has a compiled version. Only readers and tests use the mark."""
    return function
