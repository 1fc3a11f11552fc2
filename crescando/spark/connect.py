"""Advises a Spark Connect client after it has read many rows, since nothing can be pushed down there.

The data source runs on the server, whose log the client does not see. The client does receive the metrics of
each query, in which it finds the scans of the store.
"""

import logging
from collections.abc import Iterator
from typing import Any

logger = logging.getLogger(__name__)

LARGE_ROWS = 100_000

_SCAN = "BatchScan crescando"


class ScanAdvisor:
    """Replaces the method with which a client decodes metrics, for which Spark has no public hook."""

    def __init__(self, decode: Any) -> None:
        self._decode = decode
        self._has_advised = False

    def __call__(self, metrics: Any) -> Iterator[Any]:
        for step in self._decode(metrics):
            if step.name.startswith(_SCAN):
                self._advise(sum(each.value for each in step.metrics if each.name == "numOutputRows"))
            yield step

    def _advise(self, n_rows: int) -> None:
        if n_rows >= LARGE_ROWS and not self._has_advised:
            self._has_advised = True
            logger.warning(
                "a query has read %s rows from crescando, because Spark Connect cannot push filters, "
                "columns, limits or aggregates to the store. To read less, pass the options where and "
                "columns, or query, as in spark.read.load(format='crescando', table=..., where='id < 10')",
                f"{n_rows:,}",
            )


def advise_on_large_scans(session: Any) -> None:
    """Make a Spark Connect session log the advice once."""
    decode = getattr(session.client, "_build_metrics", None)
    if decode is not None and not isinstance(decode, ScanAdvisor):
        session.client._build_metrics = ScanAdvisor(decode)
