"""Renew the snapshots of the catalog tables in temporary views, which must stay readable while they exist."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterable

from crescando.common.threads import Mutex
from crescando.spark.files import recall
from crescando.spark.snapshots import Snapshot

CHECK_S = 1.0
RENEWALS_PER_LEASE = 4


class ViewLeases:
    """Runs a thread while there is such a view. Any thread may call it."""

    def __init__(self) -> None:
        self._snapshots: list[Snapshot] = []
        self._is_running = False
        self._lock = Mutex()

    def keep(self, frames: Iterable[str]) -> None:
        """Replace the ids of the frames to renew. Those that have no snapshot yet are ignored."""
        encoded = [recall(f"frame-{each}") for each in frames]
        with self._lock:
            self._snapshots = [Snapshot.decode(each) for each in encoded if each]
            if self._snapshots and not self._is_running:
                self._is_running = True
                threading.Thread(target=self._run, name="crescando-view-leases", daemon=True).start()

    def _run(self) -> None:
        from pyspark import SparkContext

        due_s: dict[int, float] = {}  # By the seed, which identifies a snapshot.
        while True:
            time.sleep(CHECK_S)
            with self._lock:
                snapshots = self._snapshots
                if not snapshots or SparkContext._active_spark_context is None:
                    self._is_running = False
                    return
            due_s = {each.seed: due_s.get(each.seed, 0.0) for each in snapshots}
            for each in snapshots:
                if time.monotonic() >= due_s[each.seed]:
                    each.renew()
                    due_s[each.seed] = time.monotonic() + each.ticket.lease_s / RENEWALS_PER_LEASE
