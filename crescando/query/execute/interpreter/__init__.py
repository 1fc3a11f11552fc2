"""Evaluates a remainder over few rows with NumPy, in the calling thread.

DuckDB plans every execution anew, which costs more than the usual remainder itself. The interpreter reports
no errors: it declines whatever fails, is large or is not implemented here, and DuckDB then runs the program.
"""

from crescando.query.execute.interpreter.operators import Interpreter
from crescando.query.execute.interpreter.vectors import DeclinedError, UnimplementedError

__all__ = ["DeclinedError", "Interpreter", "UnimplementedError"]
