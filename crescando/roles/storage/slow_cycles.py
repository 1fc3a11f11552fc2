"""Describe a cycle for which all operations of a storage process have had to wait."""

from collections.abc import Sequence

from crescando.roles.storage.cycles import CycleResult, CycleWork
from crescando.schema import TableSchema

SLOW_CYCLE_S = 0.5

_LISTED_MAX = 5


def described(cycle: CycleWork, result: CycleResult, elapsed_s: float, tables: Sequence[TableSchema]) -> str:
    """Return its duration and its work."""
    names = {each.id: each.name for each in tables}
    work = [
        f"{x.kind.value} on {names.get(x.table, x.table)!r}" if x else "a batch or load" for x in cycle.shapes
    ]
    if any(type(each) is not list for each in cycle.steps):
        work.append("a change of the configuration, or a snapshot")
    if cycle.maintenance is not None:
        work.append("a large write's branch" if cycle.maintenance.preparations.running else "maintenance")
    if cycle.pins.fetches or cycle.pins.reads:
        work.append("reads of pins")
    listed = ", ".join(list(dict.fromkeys(work))[:_LISTED_MAX]) or "a measurement of memory"
    return f"a cycle took {elapsed_s:.2f} s, of which {result.took_s:.2f} s in operations: {listed}"
