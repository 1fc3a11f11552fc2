"""Expression trees, and the SQL front end that statements and the table API's expression strings share.

A string passes through `lexer`, `grammar`, `syntax` and `precedence`, is parsed by sqlglot in `tree`, and
becomes an `expression.Expr` in `translate`. `parser` is the entry point for expression strings. `parameters`,
`exact` and `interval` hold the rules by which the binder types constants.
"""
