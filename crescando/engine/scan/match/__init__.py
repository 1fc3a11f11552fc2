"""Find the rows that match each operation of a batch, by indexing the predicates instead of the data.

A cycle passes each block to `batch.BatchMatcher`. Matches come back as (row, operation) *pairs* or, for
aggregates and limits, as `bitmaps`. Each `group` of operations with one shape takes one of four routes:

- `keys`: primary-key lookups, without a scan.
- `comparisons`: one table of the plain comparisons of all shapes.
- `query_sets`: kernel programs for any AND, OR and NOT, built from `programs`, `operands` and `domains`.
- `matcher`: an index of the shape's constants (`join`, `composite`, `computed`, `index`), or else evaluation
  on every row.

`sampling` supplies the selectivity estimates for this choice, and `explain` describes it.
"""
