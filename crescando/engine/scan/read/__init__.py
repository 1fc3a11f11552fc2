"""Turn the matches of a cycle's reads into results.

`families` routes matches to one `collector` per distinct output. A collector keeps rows in a `rowset` or
aggregates them (`totals`, `numbering`), and finally splits its results into pages (`paging`). `leading`
prunes matches for LIMIT, and `whole_blocks` processes dense matches in the stored encoding.
"""
