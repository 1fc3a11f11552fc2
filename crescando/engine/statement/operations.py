"""The entries of the batch that an engine executes, and their grouping by shape.

A storage process passes a flat sequence in log order: an `Operation` each, or `Operations` for a long
run of one sender and shape, which needs no Python object per operation. The scan engine regroups the
sequence with `by_shape`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Any, TypeVar, cast

import msgspec
import numpy as np

from crescando.engine.columns.sort_keys import I64, Mask
from crescando.engine.statement.load_steps import LoadStep
from crescando.engine.statement.shape import Column, Operation, Shape
from crescando.errors import StatementError
from crescando.types import ProcessId, Scope

V = TypeVar("V", ProcessId, Scope)


class Operations(msgspec.Struct, frozen=True):
    """Consecutive operations of one sender and shape, stored as columns.

    Used only for statements with scalar parameters, so not for inserts, upserts or IN lists.

    Attributes
    ----------
    position, number : ndarray of int64, shape (n,)
        Log positions, ascending, and the sender's sequence numbers.
    scope : ndarray of int64, shape (n,)
        Index into `scopes`.
    parameters : tuple of Column, each of length n
        One column per `Parameter.index`.
    """

    position: I64
    number: I64
    sender: ProcessId
    shape: Shape
    scope: I64
    scopes: tuple[Scope, ...]
    parameters: tuple[Column, ...]

    def __post_init__(self) -> None:
        lengths = {len(self.position), len(self.number), len(self.scope), *map(len, self.parameters)}
        if len(lengths) != 1:
            raise StatementError(f"parameter columns of a batch have different lengths: {sorted(lengths)}")

    def __len__(self) -> int:
        return len(self.position)

    def keep(self, kept: Mask) -> Operations:
        """Return the operations selected by a mask."""
        return self._picked(kept, tuple(column.keep(kept) for column in self.parameters))

    def cut(self, start: int, stop: int) -> Operations:
        """Return operations ``start:stop``, trimming their string dictionaries where that is cheap."""
        columns = tuple(column.slice_apart(start, stop) for column in self.parameters)
        return self._picked(slice(start, stop), columns)

    def _picked(self, places: slice | Mask, columns: tuple[Column, ...]) -> Operations:
        position, number, scope = self.position[places], self.number[places], self.scope[places]
        return Operations(position, number, self.sender, self.shape, scope, self.scopes, columns)

    def rows(self) -> list[tuple[Any, ...]]:
        """Return the parameter tuple of each operation."""
        columns = [column.to_list() for column in self.parameters]
        return list(zip(*columns, strict=True)) if columns else [()] * len(self)

    def split(self) -> list[Operation]:
        """Return the operations as individual `Operation` objects."""
        position, number, scope = self.position.tolist(), self.number.tolist(), self.scope.tolist()
        named = zip(position, number, self.rows(), scope, strict=True)
        return [
            Operation(position, self.sender, number, self.shape, row, self.scopes[scope])
            for position, number, row, scope in named
        ]


class Interleaved(msgspec.Struct, frozen=True):
    """Alternating runs of operations; `places` holds each part's indices in the combined order.

    The store no longer creates it. Engines accept it for compatibility and split it at once.
    """

    parts: tuple[Operations | tuple[Operation, ...], ...]
    places: tuple[I64, ...]

    @property
    def sender(self) -> ProcessId:
        """The sender of all the operations."""
        return self.split()[0].sender

    def split(self) -> list[Operation]:
        """Return the operations one by one, in order."""
        every = [x for part in self.parts for x in (part.split() if isinstance(part, Operations) else part)]
        return [every[place] for place in np.argsort(np.concatenate(self.places)).tolist()]


Plain = Operation | Operations
"""An entry that reads or writes table rows, as opposed to a load step."""

Entry = Plain | LoadStep | Interleaved


def singles(entries: Iterable[Plain | Interleaved]) -> list[Operation]:
    """Flatten the entries of a batch into individual operations."""
    found: list[Operation] = []
    for entry in entries:
        if isinstance(entry, Operation):
            found.append(entry)
        else:
            found.extend(entry.split())
    return found


def last_position(entry: Entry) -> int:
    """Return the log position of an entry's last operation."""
    if isinstance(entry, (Operation, LoadStep)):
        return entry.position
    return int(entry.position[-1]) if isinstance(entry, Operations) else entry.split()[-1].position


@dataclass(slots=True)
class Members:
    """The operations of one shape within a batch, in log order, as parallel arrays.

    Attributes
    ----------
    order : ndarray of int64, shape (n,)
        Index of each operation in the flattened batch.
    position, number, step : ndarray of int64, shape (n,)
        As in `Operation`.
    sender, scope : ndarray of int64, shape (n,)
        Indexes into `senders` and `scopes`.
    parameters : list
        The parameters in consecutive parts, each an `Operations` or a list of tuples.
    """

    order: I64
    position: I64
    number: I64
    step: I64
    sender: I64
    scope: I64
    senders: list[ProcessId]
    scopes: list[Scope]
    given: list[list[tuple[Any, ...]] | Operations]

    def __len__(self) -> int:
        return len(self.order)

    def keep(self, kept: Mask) -> Members:
        """Return the operations selected by a mask."""
        given: list[list[tuple[Any, ...]] | Operations] = []
        start = 0
        for piece in self.given:
            chosen = kept[start : start + len(piece)]
            start += len(piece)
            if isinstance(piece, Operations):
                given.append(piece.keep(chosen))
            else:
                given.append([row for row, wanted in zip(piece, chosen.tolist(), strict=True) if wanted])
        return self._picked(kept, given)

    def pick(self, places: I64) -> Members:
        """Return the operations at `indexes`, in that order and without their parameters."""
        return self._picked(places, [])

    def _picked(self, places: I64 | Mask, given: list[list[tuple[Any, ...]] | Operations]) -> Members:
        return Members(
            self.order[places],
            self.position[places],
            self.number[places],
            self.step[places],
            self.sender[places],
            self.scope[places],
            self.senders,
            self.scopes,
            given,
        )

    def rows(self) -> list[tuple[Any, ...]]:
        """Return the parameter tuple of each operation."""
        return [row for given in self.given for row in _rows(given)]

    def sender_of(self, local: int) -> ProcessId:
        """Return the sender of one operation."""
        return self.senders[int(self.sender[local])]

    def scope_of(self, local: int) -> Scope:
        """Return the scope of one operation."""
        return self.scopes[int(self.scope[local])]

    def by_sender(self, kept: I64) -> list[tuple[ProcessId, I64]]:
        """Group ascending operation indexes by sender, ordering the senders by their first operation."""
        if len(self.senders) == 1:
            return [(self.senders[0], kept)] if len(kept) else []
        senders = self.sender[kept]
        ordered, ends = kept[senders.argsort(kind="stable")], np.bincount(senders).cumsum().tolist()
        runs = zip(self.senders, [0, *ends], ends, strict=False)
        found = [(sender, ordered[start:stop]) for sender, start, stop in runs if stop > start]
        return sorted(found, key=lambda each: each[1].item(0))


def by_shape(entries: Sequence[Plain]) -> list[tuple[Shape, Members]]:
    """Group a batch by shape object (identity, not equality), in order of first occurrence."""
    pieces: dict[int, tuple[Shape, list[Members]]] = {}
    start = 0
    for kind, some in groupby(entries, type):
        if kind is Operations:
            found = []
            for run in cast("Iterable[Operations]", some):
                found.append((run.shape, _of_run(run, start)))
                start += len(run)
        else:
            operations = singles(some)
            found = _of_singles(operations, start)
            start += len(operations)
        for shape, members in found:
            pieces.setdefault(id(shape), (shape, []))[1].append(members)
    return [(shape, join(some)) for shape, some in pieces.values()]


def _of_run(run: Operations, start: int) -> Members:
    n = len(run)
    order, step, sender = np.arange(start, start + n), np.full(n, -1), np.zeros(n, np.int64)
    return Members(
        order, run.position, run.number, step, sender, run.scope, [run.sender], list(run.scopes), [run]
    )


def _of_singles(operations: list[Operation], start: int) -> list[tuple[Shape, Members]]:
    """Group operations by shape. The arrays of all groups are views of one allocation."""
    groups: defaultdict[int, list[tuple[int, Operation]]] = defaultdict(list)
    for placed in enumerate(operations, start):
        groups[id(placed[1].shape)].append(placed)
    flat: list[int] = []
    lists = []
    for group in groups.values():
        first = group[0][1]
        senders, scopes, rows = {first.sender: 0}, {first.scope: 0}, []
        for place, each in group:
            who = 0 if each.sender is first.sender else senders.setdefault(each.sender, len(senders))
            where = 0 if each.scope is first.scope else scopes.setdefault(each.scope, len(scopes))
            flat += place, each.position, each.number, each.step, who, where
            rows.append(each.parameters)
        lists.append((first.shape, list(senders), list(scopes), rows))
    order, position, number, step, sender, scope = np.array(flat, np.int64).reshape(-1, 6).T.copy()
    found, at = [], slice(0, 0)
    for shape, own_senders, own_scopes, rows in lists:
        at = slice(at.stop, at.stop + len(rows))
        arrays = order[at], position[at], number[at], step[at], sender[at], scope[at]
        found.append((shape, Members(*arrays, own_senders, own_scopes, [rows])))
    return found


def merge(pieces: Sequence[Members]) -> Members:
    """Merge groups with equal shapes into batch order."""
    if len(pieces) == 1:
        return pieces[0]
    whole = join(sorted(pieces, key=lambda piece: int(piece.order[0])))
    if (whole.order[1:] > whole.order[:-1]).all():
        return whole
    by_order = np.argsort(whole.order)
    rows = whole.rows()
    return whole._picked(by_order, [[rows[place] for place in by_order.tolist()]])


def _rows(given: list[tuple[Any, ...]] | Operations) -> list[tuple[Any, ...]]:
    """Return the parameter tuples of one part."""
    return given.rows() if isinstance(given, Operations) else given


def join(pieces: Sequence[Members]) -> Members:
    """Concatenate groups of one shape, without sorting."""
    if len(pieces) == 1:
        return pieces[0]
    sender, senders = _renumbered([(piece.sender, piece.senders) for piece in pieces])
    scope, scopes = _renumbered([(piece.scope, piece.scopes) for piece in pieces])
    return Members(
        np.concatenate([piece.order for piece in pieces]),
        np.concatenate([piece.position for piece in pieces]),
        np.concatenate([piece.number for piece in pieces]),
        np.concatenate([piece.step for piece in pieces]),
        sender,
        scope,
        senders,
        scopes,
        [given for piece in pieces for given in piece.given],
    )


def _renumbered(pieces: Sequence[tuple[I64, list[V]]]) -> tuple[I64, list[V]]:
    """Concatenate (indexes, values) pairs into indexes over one list of distinct values."""
    first = pieces[0][1]
    if len(first) == 1 and all(items == first for _, items in pieces):
        return np.concatenate([index for index, _ in pieces]), first
    known: dict[V, int] = {}
    numbers = []
    for index, items in pieces:
        codes = [known.setdefault(item, len(known)) for item in items]
        numbers.append(index if codes == [0] else np.array(codes)[index])
    return np.concatenate(numbers), list(known)
