"""Translate the source's tables, types and settings into those of the store.

Start with `mapping`. `records` defines what the store remembers about the source between runs.
"""
