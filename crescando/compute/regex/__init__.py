"""PostgreSQL's regular expressions, matched by RE2 without backtracking.

RE2 receives only explicit ranges of code points, and every limit is checked here, so a result depends neither
on Unicode tables nor on the library's version. Only a pattern with a collation depends on its host.
`compute.functions.regexes` defines the SQL functions.

Entry point: `program.compiled`.
Reading order: syntax, classes, alphabets, program, chains, columns, similar.
"""
