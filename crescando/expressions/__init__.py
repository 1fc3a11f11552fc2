"""Expression trees and their type checker, which SQL and the table API share.

A string is parsed by `crescando.sql`, with the limits of `parser`, and becomes an `expression.Expr` in
`translate`, or in `strings` for the table API. `binder` types it, and `values` converts its constants.
"""
