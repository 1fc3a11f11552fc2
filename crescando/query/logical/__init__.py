"""The tree of operators that all stages after the parser share. It has no syntax and resolves no names.

`plan` has the operators of queries, and `writes` and `locks` the others. `walk`, `copying` and `building`
traverse and assemble plans, and `features` lets a rule list the operators that it accepts.
"""
