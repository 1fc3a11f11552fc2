"""Match a table's change events against the predicates of its subscriptions, for `Tap`.

An event holds a row before and after a write. If the new row matches, the subscription receives an
upsert; if only the old one does, a removal. Subscriptions that differ only in their parameters are
evaluated together, on arrays of (subscription, event) pairs.
"""

from collections.abc import Iterator, Sequence
from functools import cached_property
from itertools import chain

import numpy as np

from crescando.client.data.column_rows import ColumnRows
from crescando.client.feeds.subscription import Delta, Subscription
from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.constants import Constants
from crescando.compute.expressions.distinct import factorise
from crescando.compute.expressions.evaluate import evaluate, matches
from crescando.compute.expressions.frame import RowFrame
from crescando.compute.expressions.fused import Evaluator
from crescando.engine.changes import HAS_AFTER, HAS_BEFORE, Events, key_numbers
from crescando.engine.plan import make_plan
from crescando.expressions.values.columns import take
from crescando.roles.protocol.requests import ResultBlock, ResultPage
from crescando.schema import TableSchema

PAIRS_MAX = 1 << 20
"""Maximum number of (subscription, event) pairs evaluated at once."""

_Pairs = tuple[I64, I64]
"""Parallel arrays of subscription indices and event indices."""

_NONE: I64 = np.zeros(0, np.int64)


class _EventRows(ColumnRows):
    """The old or the new rows of a set of events, as input for the expression evaluator."""

    def __init__(self, events: Events, side: int, schema: TableSchema) -> None:
        super().__init__(
            {each.id: x for each, x in zip(schema.columns, events.image(side), strict=True)}, len(events)
        )
        self.exists = events.has(side)


class TableChanges:
    """The events of one cut (see `tap`), with the cut's log position and the tap's current lease."""

    def __init__(self, events: Events, schema: TableSchema, position: int, lease: bytes) -> None:
        self.events, self.schema, self.position, self.lease = events, schema, position, lease
        self.before, self.after = (
            _EventRows(events, HAS_BEFORE, schema),
            _EventRows(events, HAS_AFTER, schema),
        )
        self.row_bytes = 1 + events.n_bytes // (2 * len(events))

    @cached_property
    def key_ids(self) -> I64:
        """An id per event, equal for events with the same primary key."""
        return self.events.row_numbers(self.schema)

    def ids_by(self, key: tuple[str, ...]) -> I64:
        """Like `key_ids`, for the key of a subscription."""
        if key == self.schema.unique_key:
            return self.key_ids
        return key_numbers([self.after.columns[self.schema.column(name).id] for name in key])

    @cached_property
    def ranks(self) -> I64:
        """The order of the events of one write.

        If the write moves a row, the events of the key range in which it ends follow those of the others.
        """
        events, ranks = self.events, np.arange(len(self.events))
        if self.schema.unique_key == self.schema.primary_key:
            return ranks
        last, groups = factorise([self.key_ids, events.position, events.anchor.view(np.int64)])
        np.maximum.at(last, groups, ranks)
        return np.where(self.after.exists[last[groups]], ranks + len(events), ranks)


class SubscriptionGroup:
    """Subscriptions with the same predicate shape and delivery mode.

    If the predicate has a suitable ``=`` or ``IN`` condition, a hash index maps its values to the members.
    """

    def __init__(self, members: Sequence[Subscription]) -> None:
        self.members = members
        first = members[0]
        self._where, self._is_per_write = first.request.shape.where, first.is_per_write
        self._key, self._needs_all_events = first.key, first.needs_all_events
        parameters = [each.request.parameters for each in members]
        self._constants = Constants([parameters])
        self._column, self._index = -1, dict[object, list[int]]()
        for access in make_plan(first.request.shape, first.schema).column_paths if len(members) > 1 else ():
            (op, parameter), column = access.comparisons[0], first.schema.column_by_id(access.column)
            assert column is not None
            is_exact = column.type.is_integer and parameter.type.is_integer
            if op in ("=", "in") and (
                is_exact or (column.type is parameter.type and not parameter.type.is_float)
            ):
                self._column = column.id
                for number, values in enumerate(parameters):
                    for value in dict.fromkeys(
                        values[parameter.index] if parameter.many else (values[parameter.index],)
                    ):
                        self._index.setdefault(value, []).append(number)
                break

    def match(
        self, changes: TableChanges, since: I64
    ) -> tuple[list[tuple[Subscription, Delta]], list[Subscription]]:
        """Return each member's changes after its position in `since`, and the members to resynchronise."""
        events, is_keyed = changes.events, bool(self._key)
        upserts, failed = self._matching(changes.after, events, since)
        removed, _ = self._matching(changes.before, events, since)
        resync = set(failed.tolist())
        # A member that missed a purged event holds an older row than the event's old row. It gets a removal
        # whether or not that row matches, or a snapshot if it needs every write or the pairs are too many.
        lagging, unsure = (since < events.purged.max()).nonzero()[0], (events.purged >= 0).nonzero()[0]
        if self._needs_all_events or (self._where is not None and len(lagging) * len(unsure) > PAIRS_MAX):
            resync.update(lagging.tolist())
        elif len(lagging) and self._where is not None:
            subs, evts = lagging.repeat(len(unsure)), np.tile(unsure, len(lagging))
            is_unsure = events.purged[evts] > since[subs]
            removed = np.append(removed[0], subs[is_unsure]), np.append(removed[1], evts[is_unsure])
        subs, evts = np.append(removed[0], upserts[0]), np.append(removed[1], upserts[1])
        is_upsert = np.arange(len(subs)) >= len(removed[0])
        order = np.lexsort((is_upsert, changes.ranks[evts], events.position[evts], subs))
        # Keep only the last change per member and key, or per member, key and write.
        if is_keyed and len(order):
            order = order[::-1]
            identity = [subs[order], changes.ids_by(self._key)[evts[order]]]
            first = factorise([*identity, events.position[evts[order]]] if self._is_per_write else identity)[
                0
            ]
            order = order[np.sort(first)[::-1]]
        subs, evts, is_upsert = subs[order], evts[order], is_upsert[order]
        sides = (subs[is_upsert], evts[is_upsert]), (subs[~is_upsert], evts[~is_upsert])
        deltas = self._deltas(changes, *sides, np.unique(subs).tolist()) if len(subs) else ()
        return [(self.members[n], x) for n, x in deltas if n not in resync], [
            self.members[n] for n in sorted(resync)
        ]

    def _matching(self, side_rows: _EventRows, events: Events, since: I64) -> tuple[_Pairs, I64]:
        """Return the matching pairs after `since`, and the members whose predicate raises an error."""
        found, failed = [(_NONE, _NONE)], [_NONE]
        for subs, evts in self._candidates(side_rows):
            is_new = events.position[evts] > since[subs]
            subs, evts = subs[is_new], evts[is_new]
            if self._where is not None and len(subs):
                with np.errstate(all="ignore"):
                    value = evaluate(
                        self._where, RowFrame(side_rows, self._constants, evts, subs, Evaluator())
                    )
                holds, errors = matches(value, len(subs))
                if errors is not None:
                    failed.append(subs[errors != 0])
                subs, evts = subs[holds], evts[holds]
            found.append((subs, evts))
        members, rows = map(np.concatenate, zip(*found, strict=True))
        return (members, rows), np.concatenate(failed)

    def _candidates(self, side_rows: _EventRows) -> Iterator[_Pairs]:
        """Yield the pairs to evaluate: those that the hash index finds, or else all, in slices."""
        rows, n = side_rows.exists.nonzero()[0], len(self.members)
        if self._column >= 0:
            values, index = take(side_rows.columns[self._column], rows).to_list(), self._index
            lists = [index.get(value, ()) for value in values]
            yield np.fromiter(chain.from_iterable(lists), np.int64), rows.repeat(list(map(len, lists)) or 0)
            return
        step = max(1, PAIRS_MAX // n)
        for start in range(0, len(rows), step):
            batch = rows[start : start + step]
            yield np.arange(n).repeat(len(batch)), np.tile(batch, n)

    def _deltas(
        self, changes: TableChanges, upserts: _Pairs, removed: _Pairs, members: list[int]
    ) -> Iterator[tuple[int, Delta]]:
        """Yield each member's delta, as slices of one shared block of upserts and one of removals."""
        schema, sides = changes.schema, []
        removed_rows = changes.after if self._key else changes.before
        for names, side_rows, (subs, evts) in (
            (schema.column_names, changes.after, upserts),
            (self._key or schema.column_names, removed_rows, removed),
        ):
            block = ResultBlock(
                names, tuple(take(side_rows.columns[schema.column(name).id], evts) for name in names)
            )
            bounds = subs.searchsorted(np.arange(len(self.members) + 1)).tolist()
            sides.append((block, bounds, changes.events.position[evts]))
        (rows, row_bounds, rows_at), (keys, key_bounds, keys_at) = sides
        for n in members:
            new, removals = (
                ResultPage((), rows, *row_bounds[n : n + 2]),
                ResultPage((), keys, *key_bounds[n : n + 2]),
            )
            positions = (
                (rows_at[new.start : new.stop], keys_at[removals.start : removals.stop])
                if self._is_per_write
                else None
            )
            yield (
                n,
                Delta(
                    changes.position,
                    changes.lease,
                    new,
                    removals,
                    changes.row_bytes * (len(new) + len(removals)),
                    positions,
                ),
            )
