"""Binding of expressions to a schema, which produces typed statements.

Entry point: `template.Template`.
Reading order: arguments, normalize, template, bind, fast_bind.
"""
