"""Decide whether a later write of its session could change the answer of a read that is to be repeated.

A repeated read gets a new log position, so it follows every write submitted since. That breaks the order of a
session only if the write is its own, and may change something that the read uses.

Invariants:

- A write is harmless only if it is known to concern other tables, columns or partition keys.
- A request lists all its effects: the client has already added generated columns as assignments, and cascades
  as steps. An update never changes a partition key.
- An operation whose session is unknown, such as DDL or a load, counts as belonging to all.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from crescando.common.lazy import lazy_import
from crescando.common.scopes import common
from crescando.compute.statement.relations import Relation, Stored, split_id
from crescando.compute.statement.shape import JoinShape, Kind, Shape
from crescando.roles.client.tracking.in_flight_batches import WRITE, SentBatch
from crescando.roles.protocol.requests import Request
from crescando.routing import control
from crescando.schema import TableSchema
from crescando.types import FULL_RING, KeyRange, Scope

if TYPE_CHECKING:
    from crescando.engine.join_plan import columns_in
else:
    lazy_import(globals(), "crescando.engine.join_plan", "columns_in")

KEYS_MAX, INTERVALS_MAX = 1 << 16, 256
"""Limits on the single keys and the wider ranges recorded for one effect. More count as the whole table."""

_EVERYWHERE: Scope = (FULL_RING,)

_HARMLESS = (
    control.AbortLoad,
    control.BeginLoad,
    control.CloseLoad,
    control.CreateTable,
    control.Follow,
    control.Pin,
    control.RenewLoad,
    control.SetCounter,
    control.SetLock,
)
"""Configuration messages that change no visible row and no existing definition."""

_LOAD_ENDS = control.CommitLoad, control.SealLoad, control.PublishLoad

UsedColumns = dict[int, set[int] | None]
"""The columns that a read uses, by table; None stands for all."""


class _Effect(NamedTuple):
    """What a write may change; None stands for any table, and for whole rows."""

    table: int | None = None
    columns: tuple[int, ...] | None = None

    def touches(self, used: UsedColumns) -> bool:
        if self.table is None:
            return True
        if self.table not in used:
            return False
        columns = used[self.table]
        return self.columns is None or columns is None or not columns.isdisjoint(self.columns)


class _WrittenRanges:
    """The number of the last write to each key range."""

    def __init__(self) -> None:
        self.last = 0
        self._keys: OrderedDict[KeyRange, int] = OrderedDict()
        self._intervals: OrderedDict[KeyRange, int] = OrderedDict()
        self._last_evicted = 0

    def add(self, ranges: Scope, number: int, lowest: int) -> None:
        self.last = number
        for each in ranges:
            is_key = each.low == each.high
            known, limit = (self._keys, KEYS_MAX) if is_key else (self._intervals, INTERVALS_MAX)
            known[each] = number
            known.move_to_end(each)
            if len(known) > limit or next(iter(known.values())) < lowest:
                self._last_evicted = max(self._last_evicted, known.popitem(last=False)[1])

    def has_later(self, ranges: Scope, number: int) -> bool:
        if self._last_evicted > number or any(self._keys.get(each, 0) > number for each in ranges):
            return True
        are_keys = all(each.low == each.high for each in ranges)
        for known in (self._intervals,) if are_keys else (self._intervals, self._keys):
            for written, written_number in reversed(known.items()):
                if written_number < number:
                    break
                if common(ranges, (written,)):
                    return True
        return False


class SessionWrites:
    """The effects of the writes that follow a read in flight. Their rows are not retained.

    Attributes
    ----------
    sessions_of : callable
        Returns the ids of the sessions that a token's operation belongs to; none if they are unknown.
        The driver sets it.
    """

    def __init__(self) -> None:
        self.sessions_of: Callable[[int], Sequence[int]] = lambda _: ()
        self.last_read = 0
        """No read has a higher number; the client core sets it."""
        self._written: dict[int | None, dict[_Effect, _WrittenRanges]] = {}
        """By session, where None is the unknown one."""
        self._last = self._prune_after = 0

    def record(self, batch: SentBatch, lowest: int) -> None:
        """Record the writes of a new submission. `lowest` is the number of the first operation in flight."""
        if self.last_read < lowest:
            return
        self._prune(lowest)
        for slot, state in enumerate(batch.states):
            if state == WRITE:
                request = batch.requests[slot]
                ranges = _EVERYWHERE if request.is_config else request.ranges
                effects = _effects_of(request)
                for session in self.sessions_of(batch.tokens[slot]) or (None,):
                    self._add(session, effects, ranges, batch.first + slot, lowest)

    def record_config(self, payload: bytes, tables: Iterable[TableSchema], number: int, lowest: int) -> None:
        """Record a configuration message, whose table names refer to `tables`."""
        if self.last_read >= lowest:
            self._prune(lowest)
            self._add(None, map(_Effect, _changed_tables(payload, tables)), _EVERYWHERE, number, lowest)

    def may_change(self, token: int, number: int, read: Request) -> bool:
        """Return whether a write that the read's session has submitted after it could change its answer."""
        if self._last < number:
            return False
        own = self.sessions_of(token)
        used = _used_columns(read)
        # The ranges of a join restrict only its driving table.
        ranges = _EVERYWHERE if isinstance(read.shape, JoinShape) else read.ranges
        return any(
            effect.touches(used) and written.has_later(ranges, number)
            for session in ((None, *own) if own else self._written)
            for effect, written in self._written.get(session, {}).items()
        )

    def _add(
        self, session: int | None, effects: Iterable[_Effect], ranges: Scope, number: int, lowest: int
    ) -> None:
        self._last = number
        known = self._written.setdefault(session, {})
        for effect in effects:
            if effect not in known:
                known[effect] = _WrittenRanges()
            known[effect].add(ranges, number, lowest)

    def _prune(self, lowest: int) -> None:
        """Forget the effects that precede every operation in flight, in amortised constant time."""
        if lowest <= self._prune_after:
            return
        self._prune_after = self._last
        for session, known in list(self._written.items()):
            for effect in [each for each, written in known.items() if written.last < lowest]:
                del known[effect]
            if not known:
                del self._written[session]


def _effects_of(write: Request) -> set[_Effect]:
    if write.is_config:
        ends_load = isinstance(control.decode_control(write.entry), _LOAD_ENDS)
        return {_Effect(write.shape.table if ends_load else None)}
    if not write.steps:
        # The shape of a load's chunk only identifies the table.
        return {_Effect(write.shape.table) if write.entry else _effect_of(write.shape)}
    shapes = write.shape, *(step.shape for step in write.steps)
    return {_effect_of(shape) for shape in shapes if shape.kind is not Kind.READ}


def _effect_of(shape: Shape) -> _Effect:
    if shape.kind is Kind.UPDATE:
        return _Effect(shape.table, tuple([each.column for each in shape.assignments]))
    return _Effect(shape.table)


def _changed_tables(payload: bytes, tables: Iterable[TableSchema]) -> list[int | None]:
    """Return the ids of the tables that a configuration message may change; None stands for any."""
    message = control.decode_control(payload)
    # A message of one particular Config, such as a ring change, can only move rows.
    if message is None or isinstance(message, _HARMLESS):
        return []
    if isinstance(message, control.Redefine):
        return [*(each.id for each in message.tables), *(table for table, _ in message.dropped)]
    if isinstance(message, control.Stage):
        return [*(each.id for each in (*message.tables, *message.deferred)), *message.released]
    if isinstance(message, control.DropTable | control.ColumnMessage):
        name = message.name if isinstance(message, control.DropTable) else message.table
        return [next((each.id for each in tables if each.name == name), None)]
    return [None]


def _used_columns(read: Request) -> UsedColumns:
    shape = read.shape
    if read.entry or (isinstance(shape, JoinShape) and not shape.relation):
        return {shape.table: None}  # A change feed and a table's stamp reflect every write.
    terms = [shape.where, *shape.group_by]
    terms += [each.term for each in shape.projections]
    terms += [each.term for each in shape.aggregates]
    if not isinstance(shape, JoinShape):
        return {shape.table: columns_in(terms)}
    relations = list(msgspec.msgpack.decode(shape.relation, type=Relation).walk())
    terms += [term for each in relations for term in each.terms()]
    table_of = {each.number: each.source.table for each in relations if isinstance(each.source, Stored)}
    columns = [split_id(each) for each in columns_in(terms)]
    return {
        table: {column for relation, column in columns if table_of.get(relation) == table}
        for table in table_of.values()
    }
