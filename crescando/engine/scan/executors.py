"""Choose between the two executors of a read of one table from the log. The choice affects only speed.

A program has the lower fixed cost and the faster loops. A cycle matches many reads at once, and finds keys.
"""

from __future__ import annotations

from crescando.engine import kernels
from crescando.engine.plan import ShapePlan
from crescando.engine.storage.table import ScanTable

PROGRAM_ROWS_MIN = 1 << 15
"""On a smaller table, only joins and long reads run as programs."""

ROWS_PER_LOOKUP, ROWS_PER_LOGGED_READ = 1 << 13, 1 << 20
"""A program tests about this many keys while the log routes and finds one, or carries one further read."""

SHORT = "it is short and takes the log"
"""The reason for a cycle that does not apply to a read which skips the log."""


def reason_for_cycle(plan: ShapePlan, table: ScanTable, *, is_long: bool) -> str | None:
    """Return why a read runs in a cycle even if it is alone, or None if it runs as a program."""
    if plan.fixes_key or names_keys(plan, table):
        return "it names its primary keys"
    if kernels.compiled("programs") is None:
        return "the compiled kernels are not loaded"
    if is_long or (plan.reduces_rows and not plan.is_simple and table.n_stored >= PROGRAM_ROWS_MIN):
        return None
    return SHORT


def names_keys(plan: ShapePlan, table: ScanTable) -> bool:
    """Return whether the locators of the primary key can find the rows, so that no scan is needed."""
    return {each.column for each in plan.column_paths if each.is_point}.issuperset(table.key_ids)


def prefers_lookups(table: ScanTable, parameters: tuple[object, ...], n_reads: int) -> bool:
    """Return whether a read that `names_keys` should take the log, with the other reads of its statement."""
    n_keys = sum([len(each) for each in parameters if isinstance(each, tuple)])
    return table.n_stored >= n_keys * ROWS_PER_LOOKUP + (n_reads - 1) * ROWS_PER_LOGGED_READ
