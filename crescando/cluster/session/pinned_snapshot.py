"""The public pinned snapshot, which adds queries to the parts and the lease of `bulk.pin`."""

from functools import cached_property

from crescando.client.bulk import pin
from crescando.client.bulk.queries import PinnedDispatcher
from crescando.client.bulk.snapshot import Snapshot
from crescando.client.data.answer import Answer
from crescando.client.execution.answer_stream import AnswerStream
from crescando.client.table import Table
from crescando.cluster.session.executors import Executors
from crescando.errors import PluginError
from crescando.expressions.binder.template import Params
from crescando.roles.protocol.pins import PinReplicas
from crescando.schema import TableSchema

_NAMING = ("database", "schema", "tombstone", "type")


class Pinned(pin.Pinned):
    """A snapshot of tables at one log position, returned by `Session.pin`.

    Leaving a ``with`` block closes it.

    Attributes
    ----------
    ticket : PinTicket
        Identifies the snapshot to `Session.read_pinned` in any session or process.
    """

    _entries: tuple[TableSchema, ...] = ()
    """The databases, schemas and types that existed when it was taken; SQL needs them to resolve names."""

    @classmethod
    def _of(cls, pinned: pin.Pinned) -> Pinned:
        made = cls(pinned._dispatcher, pinned.ticket, pinned._ranges, pinned._holdings)
        made._kept = pinned._kept
        made._entries = tuple(each for each in pinned._dispatcher.catalog().values() if each.kind in _NAMING)
        return made

    def table(self, name: str) -> Table:
        """Return a read-only table whose queries see the snapshot.

        Raises
        ------
        UnknownTableError
            If the table is not in the snapshot.
        PluginError
            If the store's engine or version cannot run queries on a pin.
        """
        name = self.ticket.schema(name).name
        return Table(self._queries, name)

    def sql(self, text: str, params: Params = (), *, timeout_s: float | None = None) -> Answer:
        """Execute a query on the snapshot; see `Session.sql` and `table`.

        Raises
        ------
        StatementError
            If the statement is not a valid query of the pinned tables.
        SnapshotExpiredError
            If the snapshot has expired or is closed.
        """
        answer: Answer = self._executors.sql().run(text, params, timeout_s)
        return answer

    def stream(self, text: str, params: Params = (), *, timeout_s: float | None = None) -> AnswerStream:
        """Execute a query on the snapshot, and return the pages of its result; see `Session.stream`."""
        return self._executors.stream(text, params, timeout_s)

    @cached_property
    def _executors(self) -> Executors:
        return Executors(self._queries)

    @cached_property
    def _queries(self) -> PinnedDispatcher:
        if not (self._holdings and all(each.is_readable for each in self._holdings.values())):
            raise PluginError(
                "the store's engine or version cannot run queries on a pinned snapshot; use read_pinned"
            )
        if (replicas := self._kept) is None:
            replicas = PinReplicas(self.ticket.pin, self.ticket.lease_s)
            for process, holding in self._holdings.items():
                replicas.add(process, holding)
        return PinnedDispatcher(self._dispatcher, Snapshot(self._dispatcher, replicas), self._entries)
