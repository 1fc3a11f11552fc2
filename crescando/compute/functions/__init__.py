"""The scalar functions. Each is one `Function` in the module of its family, from which all layers read.

Operators, CASE and casts are not here: `statement.functions` types them, and each evaluator implements them.

Entry point: `FUNCTIONS`.
Reading order: registry, strings, numbers, datetimes, vectors, stored.
"""

from crescando.compute.functions.registry import FUNCTIONS, GROWING, NAMES, OVERLOADS, Function, Signature
from crescando.compute.functions.registry import SeriesSize as SeriesSize
from crescando.compute.statement.functions import Cause

__all__ = ["FUNCTIONS", "GROWING", "NAMES", "OVERLOADS", "Cause", "Function", "Signature"]
