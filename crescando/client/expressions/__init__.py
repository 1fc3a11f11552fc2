"""Expression trees, and the SQL parser that produces them.

Entry point: `expression.Expr` and `parser`.
Reading order: expression, functions, lexer, parser, translate, parameters.
"""
