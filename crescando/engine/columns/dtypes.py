"""The NumPy dtype in which each column type is stored."""

from __future__ import annotations

from typing import Any

import numpy as np

from crescando.schema import DECIMALS, DataType

PHYSICAL: dict[DataType, np.dtype[Any]] = {
    DataType.BOOL: np.dtype(np.bool_),
    DataType.INT8: np.dtype(np.int8),
    DataType.INT16: np.dtype(np.int16),
    DataType.INT32: np.dtype(np.int32),
    DataType.INT64: np.dtype(np.int64),
    DataType.FLOAT32: np.dtype(np.float32),
    DataType.FLOAT64: np.dtype(np.float64),
    DataType.STRING: np.dtype(np.int32),
    DataType.BYTES: np.dtype(np.int32),
    DataType.DATE: np.dtype(np.int32),
    DataType.TIMESTAMP: np.dtype(np.int64),
    DataType.TIMESTAMP_NTZ: np.dtype(np.int64),
    **{kind: np.dtype(np.int32 if kind.precision <= 9 else np.int64) for kind in DECIMALS},
}
"""Strings and bytes are stored as dictionary codes, and decimals as integer multiples of ``10**-scale``."""
