"""The scalar functions. Each is one `Function` in the module of its family, from which all layers read.

Operators, CASE and casts are not here: `statement.functions` types them, and each evaluator implements them.

Entry point: `by_name`.
Reading order: registry, strings, numbers, datetimes, vectors, stored.
"""

from crescando._moved import old_names
from crescando.engine.functions import datetimes, numbers, strings  # noqa: F401 - registers their entries
from crescando.engine.functions.registry import FUNCTIONS, GROWING, Function, Signature, by_name

__all__ = ["FUNCTIONS", "GROWING", "Function", "Signature", "by_name"]

__getattr__ = old_names(__name__)
