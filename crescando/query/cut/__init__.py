"""Cuts a plan between storage and the client.

`cutter` finds the largest parts that storage can run: the `fragments`. The client computes the `remainder`
from their results. `edges` finds how one result can restrict the read of another, and `restrictions`
turns it into parameters. `schedule` orders the reads, `reading` performs them on one state, and `plan` runs
all that. `planner` is the entry point.
"""

from crescando.query.cut.planner import plan_part, plan_select

__all__ = ["plan_part", "plan_select"]
