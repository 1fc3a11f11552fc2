"""Copy the tables that were added to a publication, while the stream continues for the others."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import crescando
from crescando.mirror import HiddenCopy, Mirror
from crescando_postgres.follow.publication import Table
from crescando_postgres.follow.snapshot import copy_tables
from crescando_postgres.follow.source import Options
from crescando_postgres.follow.tracker import Tracker


class Addition:
    """One copy into hidden tables, on a thread of its own. `snapshot` is the future of its position.

    The stream skips the tables' changes meanwhile, and is then read again from the snapshot. Therefore
    nothing after `held`, which precedes the snapshot, may be acknowledged.
    """

    def __init__(
        self,
        mirror: Mirror,
        options: Options,
        tables: dict[Table, crescando.TableSchema],
        tracker: Tracker,
    ) -> None:
        self.tables, self.held = list(tables), mirror.position
        self._mirror, self._staged = mirror, list[HiddenCopy]()
        with ExitStack() as stack:
            for schema in tables.values():
                self._staged.append(mirror.stage(schema))
                stack.callback(self._staged[-1].discard)
            self._discards = stack.pop_all()
        self._stop, self._thread = threading.Event(), ThreadPoolExecutor(1, "crescando-follow-copy")
        targets = list(zip(tables, self._staged, strict=True))
        self.snapshot = self._thread.submit(copy_tables, options, targets, tracker, self._stop)

    def adopt(self) -> None:
        """Have the mirror's next flush publish the finished copies."""
        for each in self._staged:
            self._mirror.adopt(each)
        self._discards.pop_all()

    def close(self) -> None:
        """Stop the copy, and discard it unless it was adopted."""
        self._stop.set()
        self._thread.shutdown()
        self._discards.close()
