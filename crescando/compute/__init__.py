"""Columns, and the expressions and functions on them. Clients and engines both compute with this library.

- `columns` has the encodings, and `statement` the shapes and operations that an engine executes.
- `expressions` evaluates whole columns, and `scalar` one row. Both call `functions`, which uses `regex`.
- `kernels` has the inner loops, which `warming` compiles and loads.

Reading order: columns, statement, expressions, functions, scalar, kernels.
"""
