"""Reads a follower's counters from its metrics endpoint."""

import re
from contextlib import closing
from http.client import HTTPConnection
from typing import NamedTuple

from benchmarks.peers.processes import HOST, free_ports
from benchmarks.peers.result import PeerError

_METRICS = "scanned_rows_total", "reused_rows_total", "reusing_reads_total", "kept_result_bytes"


class Counters(NamedTuple):
    """The engine's counters of reuse."""

    rows_scanned: float
    rows_reused: float
    reusing_reads: float
    kept_bytes: float

    def reused_share(self, before: Counters) -> float:
        """Return the share of the rows read since `before` for which a kept result was used."""
        n_reused = self.rows_reused - before.rows_reused
        return n_reused / max(n_reused + self.rows_scanned - before.rows_scanned, 1)


class Metrics:
    """The endpoint of a server that is started with `option`."""

    def __init__(self) -> None:
        (self._port,) = free_ports(1)
        self.option = f"--metrics={HOST}:{self._port}"

    def read(self) -> Counters:
        """Return the present values."""
        with closing(HTTPConnection(HOST, self._port, timeout=60)) as link:
            link.request("GET", "/metrics")
            page = link.getresponse().read().decode()
        return Counters(*(_total(page, name) for name in _METRICS))


def _total(page: str, name: str) -> float:
    values = re.findall(rf"(?m)^crescando\w*_{name}\b.* (\S+)$", page)
    if not values:
        raise PeerError(f"the follower does not report the metric {name}")
    return sum(map(float, values))
