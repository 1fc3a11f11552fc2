"""Rewrites a logical plan into an equivalent one of which storage can run more.

`rules` lists the rules in their order, and applies them. Where storage cannot run the result whole,
`query.cut` divides one query into two with `pages` and `splits`.

A rule lists the operators and calls that it accepts (`logical.features`), or matches one exact form. Its
example shows a query before and after it.
"""
