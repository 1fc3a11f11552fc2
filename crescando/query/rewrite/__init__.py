"""Rewrites a logical plan into an equivalent one of which storage can run more.

`normalize` has the rules that apply to every query. `query.cut` applies the others where storage cannot run
a query whole: first those of `simplification` to the whole plan, and then `pages` and `splits`, which divide
one query into two.

A rule lists the operators and calls that it accepts (`logical.features`), or matches one exact form. Its
example shows a query before and after it.
"""
