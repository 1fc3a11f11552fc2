"""The NumPy dtype in which each column type is stored."""

from typing import Any

import numpy as np

from crescando.catalog.datatypes import TYPES, DataType

PHYSICAL: dict[DataType, np.dtype[Any]] = {kind: np.dtype(each.dtype) for kind, each in TYPES.items()}
