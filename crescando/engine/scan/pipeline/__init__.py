"""Join and aggregate the rows that a filter has selected, in one kernel call per block.

The steps of a query become a program of integer instructions (`kernels.pipelines`). Bounds on the columns
prove that its arithmetic cannot fail. Any other expression becomes a table that the evaluator fills, if its
inputs have few values. What remains interrupts the program, and is evaluated on the rows that are left.

Reading order: rows, places, program, stages, grains, tables, operands, slots, numbering, packing, groups,
pairs, distinct_sums, totals, first_rows.
"""
