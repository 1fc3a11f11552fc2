"""Whole copies of tables, which storage processes keep between the joins that need them.

A copy is read from a join's snapshot, and sent with its first read. It serves later joins until the table's
stamps change, so a table is sent once per version.
"""

from collections import OrderedDict, defaultdict
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from crescando.client.execution.merge import rows_answer
from crescando.client.execution.stamps import Stamps, stamp_request, stamps_of
from crescando.client.futures.turnstile import Turnstile
from crescando.client.futures.waiting import Steps
from crescando.common.clock import time
from crescando.common.threads import Mutex
from crescando.compute.statement.relations import encode_copy, narrowed
from crescando.compute.statement.shape import ColumnRef, Kind, Projection, Shape
from crescando.query.execute.joins.reader import Reader
from crescando.query.execute.moves import Move, note_moves
from crescando.roles.protocol.requests import ReadOutcome, Request
from crescando.schema import TableSchema
from crescando.types import FULL_RING, Scope

CACHE_BYTES = 128 << 20
"""The size of the copies that a session keeps, to send them again to a process that lacks one."""

WHOLE_BYTES_MAX = 32 << 20
"""The size of the whole copies of one join."""

QUIET_S = 2.0
"""After this time without a change, a table can be copied whole again."""

COPYING_ROUNDS = 4
"""The rounds of a session that read copies at a time, or whose large copies are in use."""

LARGE_BYTES = 1 << 20

_STAMPS_KEPT = 256


class _Version(NamedTuple):
    """The state of a table in a snapshot.

    Each replica has its own stamps, so those of one state depend on which replicas are asked.
    """

    position: int
    stamps: Stamps
    earlier: Stamps
    """The stamps that were seen up to `position`. One that is seen later has held in between."""

    def equals(self, other: _Version) -> bool:
        """Return whether the table is known to have the same rows in another snapshot."""
        return other.stamps == self.stamps or (
            other.position >= self.position and other.stamps <= self.earlier
        )


@dataclass(slots=True, eq=False)
class Copy:
    """Some columns of a table, encoded. Storage processes know it by its `token`."""

    version: _Version
    token: int
    data: bytes
    sent_with: Hashable = None
    """The batch and the key ranges of the latest read that has carried it."""


def whole_table(schema: TableSchema) -> Request:
    """Return the read of all rows and columns of a definition."""
    outputs = tuple(Projection(str(each.id), ColumnRef(each.id, each.type)) for each in schema.columns)
    shape = Shape(Kind.READ, schema.id, schema.version, projections=outputs, names=-1)
    return Request(shape, (), (FULL_RING,), schema=schema)


def _encoded(outcome: ReadOutcome) -> bytes:
    answer = rows_answer()(outcome)
    return encode_copy(list(map(int, answer.names)), list(map(narrowed, answer._columns)))


class _StampHistory:
    """The latest stamps of a table, with the positions at which they were first seen."""

    def __init__(self) -> None:
        self._seen: dict[tuple[Scope, int], int] = {}
        self.quiet_from_s = self.spent_bytes = 0.0

    def version(self, stamps: Stamps, position: int) -> _Version:
        """Record the stamps of a snapshot."""
        if new := stamps - self._seen.keys():
            self.quiet_from_s, self.spent_bytes = time.monotonic() + QUIET_S if self._seen else 0.0, 0.0
            self._seen = dict(list(self._seen.items())[-_STAMPS_KEPT:]) | dict.fromkeys(new, position)
        earlier = frozenset(stamp for stamp, seen in self._seen.items() if seen <= position)
        return _Version(position, stamps, earlier)


class Copies:
    """The latest copies of a session; the least recently used is evicted. It is thread-safe."""

    def __init__(self) -> None:
        self._entries: OrderedDict[Hashable, Copy] = OrderedDict()
        self._histories: defaultdict[int, _StampHistory] = defaultdict(_StampHistory)
        self._oversized: set[TableSchema] = set()
        self.turnstile = Turnstile(COPYING_ROUNDS)
        self._lock = Mutex()

    def current(
        self, reader: Reader, schemas: Sequence[TableSchema], is_wanted: Callable[[int], bool]
    ) -> Steps[dict[int, Copy]]:
        """Pin a reader, and return copies with the columns of some definitions, as its snapshot has them.

        A table that must be read is omitted unless it still `is_wanted` once its stamps are known.
        So is one that turns out to be too large.
        """
        found = yield from self._pin(reader, schemas)
        unknown = [each for each in schemas if each.id not in found]
        sent = yield from reader.read([stamp_request(each, reader.nonce()) for each in unknown])
        missing: dict[TableSchema, _Version] = {}
        for schema, each in zip(unknown, sent, strict=True):
            version = self._version(schema, each.result())
            if (copy := self._entries.get(schema)) is not None and copy.version.equals(version):
                found[schema.id] = self._kept(schema, copy)
            elif is_wanted(schema.id):
                missing[schema] = version
        sent = yield from reader.read(list(map(whole_table, missing)))
        for (schema, version), each in zip(missing.items(), sent, strict=True):
            if len(data := _encoded(each.result())) > WHOLE_BYTES_MAX:
                self._oversized.add(schema)
            else:
                found[schema.id] = self._kept(schema, Copy(version, reader.nonce(), data))
            move = Move(schema.name)
            move.add_received(each.result())
            note_moves([move])
        return found

    def _pin(self, reader: Reader, schemas: Sequence[TableSchema]) -> Steps[dict[int, Copy]]:
        """Return the copies that precede a new snapshot, and whose tables are still unchanged after it."""
        kept = {schema: copy for schema in schemas if (copy := self._entries.get(schema)) is not None}
        sent, found = (yield from reader.pin([stamp_request(each, reader.nonce()) for each in kept])), {}
        assert reader.snapshot is not None
        for (schema, copy), each in zip(kept.items(), sent, strict=False):
            later = self._version(schema, each.result())
            if copy.version.position <= reader.snapshot.position <= later.position and copy.version.equals(
                later
            ):
                found[schema.id] = self._kept(schema, copy)
        return found

    def _version(self, schema: TableSchema, outcome: ReadOutcome) -> _Version:
        return self._histories[schema.id].version(stamps_of(outcome), outcome.position)

    def is_oversized(self, schema: TableSchema) -> bool:
        """Return whether a whole copy with some columns has exceeded `WHOLE_BYTES_MAX`."""
        return schema in self._oversized

    def is_changing(self, table: int) -> bool:
        """Return whether a recent join has found a table changed."""
        return time.monotonic() < self._histories[table].quiet_from_s

    def spend(self, table: int, n_bytes: float) -> None:
        """Record a cost that a whole copy of a table would have spared."""
        self._histories[table].spent_bytes += n_bytes

    def spent_bytes(self, table: int) -> float:
        """Return the sum of those costs since the table's present stamps were first seen."""
        return self._histories[table].spent_bytes

    def _kept(self, key: Hashable, copy: Copy) -> Copy:
        with self._lock:
            self._entries[key] = copy
            self._entries.move_to_end(key)
            while sum(len(each.data) for each in self._entries.values()) > CACHE_BYTES:
                self._entries.popitem(last=False)
        return copy
