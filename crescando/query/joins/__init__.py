"""Shared joins: one large table, the *fact*, joined to small ones, the *dimensions*, by ordinary reads.

A filter on a dimension becomes a list of keys in the fact's read, and grouping by a dimension's columns
becomes grouping by the join key. The client joins the resulting groups or rows to the dimensions' rows.

`query` resolves names, and `layout` derives the reads for a choice of the fact, which `plan` makes.
`scheduler` collects statements, `rounds` sends their reads as one batch, and `merge` and `states` build
each result. A statement that does not fit, or that fails, runs in DuckDB instead.
"""

from crescando.query.joins.plan import SharedJoin, plan_select
from crescando.query.joins.scheduler import JoinScheduler

__all__ = ["JoinScheduler", "SharedJoin", "plan_select"]
