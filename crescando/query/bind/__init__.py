"""Builds the logical plan of a statement from a tree of the store's grammar.

`binder` binds queries, `write_binder` writes, and `expressions` their scalar expressions. Names are resolved
in a `scope`, and `expansion` opens views.
"""
