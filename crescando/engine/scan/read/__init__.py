"""Turn the matches of a cycle's reads into results.

`families` routes matches to one `collector` per distinct output. A collector keeps rows in a `rowset` or
aggregates them (`totals`), and finally splits its results into pages (`paging`). For LIMIT,
`leading` prunes matches.
"""
