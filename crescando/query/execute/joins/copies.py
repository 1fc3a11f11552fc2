"""Copies of the tables that a join needs whole, for storage processes that have only a part of them.

A copy is read from the round's snapshot, and sent with its first join. It serves later rounds until the
table's stamps change, so a table is sent once per version. Of a large table that keeps changing, a join
copies only the rows that it can use; see `selections`.
"""

from __future__ import annotations

import threading
from collections import OrderedDict, defaultdict
from collections.abc import Hashable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from crescando._clock import time
from crescando._logs import get_logger
from crescando.client.execution.merge import rows_answer
from crescando.client.execution.stamps import Stamps, stamp_request, stamps_of
from crescando.client.futures.turnstile import Turnstile
from crescando.client.futures.waiting import Steps
from crescando.engine.join_plan import JoinPlan
from crescando.engine.statement.relations import encode_copy
from crescando.protocol.requests import ReadOutcome, Request
from crescando.query.execute.joins.reader import Reader
from crescando.query.execute.joins.selections import KeyBounds, key_bounds, selected_rows, whole_table
from crescando.sql.printer import quoted_name
from crescando.types import Scope

CACHE_BYTES = 128 << 20
"""The size of the copies that a session keeps, to send them again to a process that lacks one."""

FILTERED_ROWS_MIN = 10_000
"""A smaller table is always copied whole."""

QUIET_S = 2.0
"""After this time without a change, a table is copied whole again."""

BOUNDED_ROWS_MIN = 1 << 18
"""From this size on, it is worth reading the bounds of the keys that look a table up."""

COPYING_ROUNDS = 4
"""The rounds of a session that read copies at a time, or whose large copies are in use."""

LARGE_BYTES = 1 << 20

WARNED_ROWS = 100_000
"""A join that needs a copy of a table with this many rows has a warning."""

_log = get_logger(__name__)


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
    is_sent: bool = False


def _encoded(outcome: ReadOutcome) -> bytes:
    answer = rows_answer()(outcome)
    return encode_copy(list(map(int, answer.names)), answer._columns)


class _StampHistory:
    """The latest stamps of a table, with the positions at which they were first seen."""

    def __init__(self) -> None:
        self._seen: dict[tuple[Scope, int], int] = {}
        self.quiet_from_s = 0.0

    def version(self, stamps: Stamps, position: int) -> _Version:
        """Record the stamps of a snapshot."""
        if new := stamps - self._seen.keys():
            self.quiet_from_s = time.monotonic() + QUIET_S if self._seen else 0.0
            self._seen = dict(list(self._seen.items())[-_STAMPS_KEPT:]) | dict.fromkeys(new, position)
        earlier = frozenset(stamp for stamp, seen in self._seen.items() if seen <= position)
        return _Version(position, stamps, earlier)


class Copies:
    """The latest copies of a session; the least recently used is evicted. It is thread-safe."""

    def __init__(self) -> None:
        self._entries: OrderedDict[Hashable, Copy] = OrderedDict()
        self._histories: defaultdict[int, _StampHistory] = defaultdict(_StampHistory)
        self.turnstile = Turnstile(COPYING_ROUNDS)
        self._lock = threading.Lock()
        self._logged: set[int] = set()

    def warnings(self, plan: JoinPlan, sizes: Mapping[int, int]) -> tuple[str, ...]:
        """Return a warning for each large table in `sizes`. The first one for a table is also logged."""
        warnings = []
        for table, size in sizes.items():
            if size >= WARNED_ROWS:
                schema = plan.schemas[table]
                fix = f"run: ALTER TABLE {quoted_name(schema.name)} SET (placement = reference)"
                if schema.followed:
                    fix = f"start the follower with --reference {schema.namespace.schema}.{schema.local_name}"
                warnings.append(
                    f"the join copies table {schema.name!r} ({size:,} rows) to the storage processes; "
                    f"partition the tables by the column that joins them, or {fix}"
                )
                if table not in self._logged:
                    self._logged.add(table)
                    _log.warning("%s", warnings[-1])
        return tuple(warnings)

    def current(
        self, reader: Reader, plan: JoinPlan, sizes: Mapping[int, int], executions: Sequence[Sequence[Any]]
    ) -> Steps[list[Copy]]:
        """Return a copy of each table in `sizes`, as the reader's snapshot has it.

        `executions` has the parameters of all joins that will use these copies.
        """
        sent = yield from reader.read([stamp_request(plan.schemas[table], reader.nonce()) for table in sizes])
        versions = {
            table: self._histories[table].version(stamps_of(each.result()), each.result().position)
            for table, each in zip(sizes, sent, strict=True)
        }
        keys = {table: (plan.schemas[table], frozenset(plan.stored[table])) for table in sizes}
        found: dict[int, Copy] = {}
        selections: dict[int, Request] = {}
        for table, size in sizes.items():
            is_volatile = size >= FILTERED_ROWS_MIN and self._is_changing(table)
            if (copy := self._entries.get(keys[table])) is not None and copy.version.equals(versions[table]):
                found[table] = self._kept(keys[table], copy)
            elif is_volatile:
                bounds: dict[int, KeyBounds] = {}
                if size >= BOUNDED_ROWS_MIN:
                    bounds = yield from key_bounds(reader, plan, table, executions)
                if (request := selected_rows(plan, table, executions, bounds)) is not None:
                    selections[table] = request
        while missing := [table for table in sizes if table not in found]:
            sent = yield from reader.read([selections.get(x) or whole_table(*keys[x]) for x in missing])
            for table, each in zip(missing, sent, strict=True):
                is_whole = selections.pop(table, None) is None
                if is_whole or each.exception() is None:  # A failing filter must fail only its own join.
                    copy = Copy(versions[table], reader.nonce(), _encoded(each.result()))
                    found[table] = self._kept(keys[table], copy) if is_whole else copy
        return [found[table] for table in sizes]

    def _is_changing(self, table: int) -> bool:
        return time.monotonic() < self._histories[table].quiet_from_s

    def _kept(self, key: Hashable, copy: Copy) -> Copy:
        with self._lock:
            self._entries[key] = copy
            self._entries.move_to_end(key)
            while sum(len(each.data) for each in self._entries.values()) > CACHE_BYTES:
                self._entries.popitem(last=False)
        return copy
