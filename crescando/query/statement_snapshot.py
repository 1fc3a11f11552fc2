"""The dispatcher of a statement that reads a snapshot and has effects; see `execute.one_state`."""

from crescando.client.bulk.queries import PinnedDispatcher
from crescando.client.bulk.snapshot import Snapshot
from crescando.client.execution.dispatcher import Dispatcher


class StatementSnapshot(PinnedDispatcher):
    """Reads a snapshot for a statement, whose sequence functions still use its `outer` dispatcher."""

    def __init__(self, outer: Dispatcher, snapshot: Snapshot) -> None:
        # The snapshot lacks the sequences, views and types that the statement's transaction has created.
        without_rows = [each for each in outer.catalog().values() if each.kind not in ("table", "mirror")]
        super().__init__(outer.home, snapshot, without_rows)
        self.outer = outer
