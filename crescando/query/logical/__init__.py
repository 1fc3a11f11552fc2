"""The logical plan of a query, on which every executor matches.

`binder` builds a `plan` from a tree of either dialect: it opens views and resolves all names in a `scope`.
`expressions` is its part for scalar expressions.
"""
