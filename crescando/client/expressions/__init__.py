"""Expression trees, and the SQL front end that statements and the table API's expression strings share.

A string is parsed by `crescando.sql`, with the limits of `parser`, and becomes an `expression.Expr` in
`translate`.
"""
