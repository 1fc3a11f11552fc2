"""Evaluates expressions on one row of Python values, independently of the vectorised evaluator.

The reference engine uses it, and so do transactions, for the rows that they hold in the client.

Entry point: `terms.compile_term`.
Reading order: terms, operators.
"""
