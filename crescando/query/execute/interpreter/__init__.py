"""Evaluates a remainder with NumPy, in the calling thread.

DuckDB plans every execution anew, which costs more than the usual remainder itself. The interpreter reports
no errors: at a failing row, a large result or an operator outside its subset, DuckDB runs the program.
"""
