"""Columns, and the expressions and functions on them. Clients and engines both compute with this library.

Reading order: columns, statement, expressions, functions, scalar, then kernels, which `warming` compiles.
"""
