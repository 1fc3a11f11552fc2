"""Evaluates expressions on one row of Python values.

The reference engine uses it, and so do transactions, for the rows that they hold in the client. Its
functions are those of `compute.functions`; of the operators, it shares only string casts and ``hash_row``
with the vectorised evaluator.

Entry point: `terms.prepare_term`.
Reading order: terms, operators.
"""
