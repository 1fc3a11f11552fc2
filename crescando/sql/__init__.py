"""From a string of SQL to a tree, for both dialects. Nothing here performs I/O.

`lexer` splits a statement into `tokens`, and `parser` builds its `tree`; a `dialects.Dialect` holds what the
two grammars disagree on. The planners in `crescando.query` take a tree with the store's meaning. `postgres`
binds a tree of PostgreSQL's dialect into such a tree, which the executor takes as a `bound` statement.
`printer` writes one for the catalog.
"""
