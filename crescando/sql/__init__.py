"""From a string of SQL to a tree. Nothing here performs I/O.

`lexer` splits a statement into `tokens`, and `parser` builds its `tree`. `postgres` binds that into a tree of
the *store's grammar*, which the planners in `crescando.query` take as a `bound` statement. `printer` writes
such a tree for the catalog, and `parser` reads it back. `dialects` holds what the grammars disagree on.
"""
