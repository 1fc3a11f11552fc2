"""What a session has learned about the sizes of tables, and about where their rows are."""

from collections.abc import Callable, Iterable, Mapping
from functools import cached_property
from typing import TYPE_CHECKING

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.merge import count_answer
from crescando.client.futures.waiting import Steps
from crescando.common.clock import time
from crescando.compute.statement.ranges import ranges_of_table
from crescando.compute.statement.relations import Lack
from crescando.compute.statement.shape import Aggregate, Kind, Shape
from crescando.query.execute.joins.copies import Copies
from crescando.query.execute.joins.reader import Reader
from crescando.roles.protocol.requests import Request
from crescando.schema import TableSchema

if TYPE_CHECKING:
    from crescando.query.execute.joins.binding import BoundJoin
    from crescando.query.execute.joins.distributed.distributor import Distributor

CHOICE_S = 5.0
"""How long a session relies on the sizes of tables, and on a refusal that showed that rows are elsewhere."""

RENEWAL_S = 0.5
"""How long the other reads that skip the log rely on expired sizes, while one counts the rows again."""

_COUNT = (Aggregate("count", None, "n"),)


class JoinStatistics:
    """What a session has learned about the tables that it joins. A race only repeats a read."""

    def __init__(self, local_size: Callable[[int], int | None] = lambda _: None) -> None:
        self.copies = Copies()
        self.local_size = local_size
        """Returns the row count of a table, if that needs no read."""
        self._sizes: dict[int, tuple[int, float]] = {}
        self._refusal, self._renewing_s = (Lack.NOT_LOCAL, 0.0), 0.0

    @staticmethod
    def of(session: Dispatcher) -> JoinStatistics:
        """Return the instance that a session uses."""
        root = session.root
        if JoinStatistics not in root.shared:
            new = JoinStatistics(root.backend.approximate_rows) if root.has_replica else JoinStatistics()
            root.shared.setdefault(JoinStatistics, new)
        found: JoinStatistics = root.shared[JoinStatistics]
        return found

    def sizes(self, reader: Reader, schemas: Iterable[TableSchema]) -> Steps[dict[int, int]]:
        """Return the recent row counts of tables, by id."""
        now_s = time.monotonic()
        known = self._recent_sizes(now_s)
        unknown = []
        for schema in schemas:
            if schema.id in known and now_s < known[schema.id][1]:
                continue
            if (size := self.local_size(schema.id)) is None:
                unknown.append(schema)
            else:
                known[schema.id] = size, now_s + CHOICE_S
        shapes = [Shape(Kind.READ, each.id, each.version, aggregates=_COUNT) for each in unknown]
        sent = yield from reader.read(
            [Request(x, (), ranges_of_table(y), schema=y) for x, y in zip(shapes, unknown, strict=True)]
        )
        if sent:
            for schema, each in zip(unknown, sent, strict=True):
                known[schema.id] = count_answer(each.result()), now_s + CHOICE_S
            self._sizes = known
        return {table: size for table, (size, _) in known.items()}

    def known_sizes(self, tables: Iterable[int]) -> dict[int, int] | None:
        """Like `sizes`, but return None instead of reading. One caller at a time renews expired sizes."""
        now_s, known, sizes = time.monotonic(), self._sizes, {}
        for table in tables:
            is_recent = table in known and now_s < known[table][1]
            if not is_recent and (size := self.local_size(table)) is not None:
                known = self._sizes = {**self._recent_sizes(now_s), table: (size, now_s + CHOICE_S)}
            if table not in known:
                return None
            if now_s >= max(known[table][1], self._renewing_s):
                self._renewing_s = now_s + RENEWAL_S
                return None
            sizes[table] = known[table][0]
        return sizes

    def _recent_sizes(self, now_s: float) -> dict[int, tuple[int, float]]:
        return {table: entry for table, entry in self._sizes.copy().items() if now_s < entry[1] + CHOICE_S}

    def note_refusal(self, reason: Lack) -> None:
        """Remember why a storage process has refused a join."""
        self._refusal = reason, time.monotonic() + CHOICE_S

    @property
    def expects_copies(self) -> bool:
        """Whether a storage process has recently lacked rows."""
        return time.monotonic() < self._refusal[1]

    @property
    def lack(self) -> Lack:
        """What storage processes do not have, if they lack anything."""
        return self._refusal[0] if self.expects_copies else Lack.NOT_LOCAL

    def needs_copies(self, reader: Reader, bound: BoundJoin) -> bool:
        """Return whether storage is expected to refuse a join as it was bound."""
        if not (self.expects_copies or reader.backend.is_partitioned) or not bound.remote_tables(self.lack):
            return False
        if not self.expects_copies:
            self.note_refusal(Lack.NOT_LOCAL)
        return True

    def is_distributed(self, reader: Reader, bound: BoundJoin, sizes: Mapping[int, int]) -> bool:
        """Return whether the `distributor` must plan a join."""
        if self.needs_copies(reader, bound):
            return True
        if not (reader.backend.is_partitioned and bound.shape.group_by):
            return False
        from crescando.query.execute.joins.distributed.distributor import may_group_first

        return may_group_first(bound, sizes)

    @cached_property
    def distributor(self) -> Distributor:
        """What plans the joins whose rows are on several processes."""
        from crescando.query.execute.joins.distributed.distributor import Distributor

        return Distributor(self.copies)
