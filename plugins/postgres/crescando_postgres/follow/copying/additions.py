"""Copy the tables that are new to a publication or stalled, while the stream continues for the others."""

import threading
from concurrent.futures import ThreadPoolExecutor

from crescando_postgres.follow.connection.source import Options
from crescando_postgres.follow.copying.replacement import Replacement
from crescando_postgres.follow.copying.snapshot import copy_tables
from crescando_postgres.follow.progress.tracker import Tracker


class Addition:
    """The copies of a replacement, on a thread of their own. `copied` is the future of their result.

    The stream skips the tables' changes meanwhile, and is then read again from the snapshot. Therefore
    nothing after `held`, which precedes the snapshot, may be acknowledged. The snapshot waits at most
    `wait_s` for a transaction of the source, which may in turn be waiting for an acknowledgment.
    """

    def __init__(
        self, replacement: Replacement, held: int, options: Options, tracker: Tracker, wait_s: int
    ) -> None:
        self.replacement, self.held = replacement, held
        try:
            replacement.stage()
        except BaseException:
            replacement.discard()
            raise
        self._stop, self._thread = threading.Event(), ThreadPoolExecutor(1, "crescando-follow-copy")
        targets = list(replacement.targets.items())
        self.copied = self._thread.submit(copy_tables, options, targets, tracker, self._stop, wait_s=wait_s)

    def close(self) -> None:
        """Stop the copies, and discard them unless they were applied."""
        self._stop.set()
        self._thread.shutdown()
        self.replacement.discard()
