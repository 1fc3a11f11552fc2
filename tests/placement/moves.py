"""Reads the figures of EXPLAIN ANALYZE."""

import re
from typing import NamedTuple


class Moved(NamedTuple):
    n_rows: int
    n_bytes: float
    plan: str


def moved(store, query):
    """Return the rows that a query receives, and the bytes that it receives and sends."""
    plan = "\n".join(line for (line,) in store.sql(f"EXPLAIN ANALYZE {query}").rows())
    (line,) = re.findall(r"^Moved: .*", plan.replace(",", ""), re.MULTILINE)
    sizes = [float(n) * {"k": 1e3, "M": 1e6}[unit] for n, unit in re.findall(r"([\d.]+) ([kM])B", line)]
    return Moved(int(line.split()[1]), sum(sizes), plan)
