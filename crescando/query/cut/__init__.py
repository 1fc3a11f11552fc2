"""Cuts a plan between storage and the client.

`cutter` finds the largest parts that reduce rows and that storage can run: the `fragments`. `reading` reads
them from one state, and `plan` has DuckDB compute the *remainder* from their results.
"""

from crescando.query.cut.plan import CutPlan, plan_select

__all__ = ["CutPlan", "plan_select"]
