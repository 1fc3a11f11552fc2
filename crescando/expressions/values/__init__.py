"""Converts Python values to the columns and constants of a declared type.

Reading order: columns, fitting, coercion, spellings, decimals.
"""
