"""The entries of the batch that an engine executes, and their grouping by shape.

A storage process passes a flat sequence in log order: an `Operation` each, or `Operations` for a long
run of one sender and shape, which needs no Python object per operation. The scan engine regroups the
sequence with `by_shape`.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import groupby
from typing import Any, cast

import msgspec
import numpy as np

from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.statement.load_steps import LoadStep
from crescando.compute.statement.shape import Column, JoinShape, Operation, Shape
from crescando.errors import StatementError
from crescando.types import ProcessId, Scope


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
        return self._select(kept, tuple(column.keep(kept) for column in self.parameters))

    def cut(self, start: int, stop: int) -> Operations:
        """Return operations ``start:stop``, trimming their string dictionaries where that is cheap."""
        columns = tuple(column.slice_apart(start, stop) for column in self.parameters)
        return self._select(slice(start, stop), columns)

    def _select(self, indexes: slice | Mask, columns: tuple[Column, ...]) -> Operations:
        position, number, scope = self.position[indexes], self.number[indexes], self.scope[indexes]
        return Operations(position, number, self.sender, self.shape, scope, self.scopes, columns)

    def rows(self) -> list[tuple[Any, ...]]:
        """Return the parameter tuple of each operation."""
        columns = [column.to_list() for column in self.parameters]
        return list(zip(*columns, strict=True)) if columns else [()] * len(self)

    def split(self) -> list[Operation]:
        """Return the operations as individual `Operation` objects."""
        position, number, scope = self.position.tolist(), self.number.tolist(), self.scope.tolist()
        fields = zip(position, number, self.rows(), scope, strict=True)
        return [
            Operation(position, self.sender, number, self.shape, row, self.scopes[scope])
            for position, number, row, scope in fields
        ]


DataEntry = Operation | Operations
"""An entry that reads or writes table rows, as opposed to a load step."""

Entry = DataEntry | LoadStep


def singles(entries: Iterable[DataEntry]) -> list[Operation]:
    """Flatten the entries of a batch into individual operations."""
    found: list[Operation] = []
    for entry in entries:
        if isinstance(entry, Operation):
            found.append(entry)
        else:
            found.extend(entry.split())
    return found


def is_join(entry: Entry) -> bool:
    """Return whether an entry has a `JoinShape`. Joins are never decoded into `Operations`."""
    return type(entry) is Operation and type(entry.shape) is JoinShape


def last_position(entry: Entry) -> int:
    """Return the log position of an entry's last operation."""
    if isinstance(entry, (Operation, LoadStep)):
        return entry.position
    return int(entry.position[-1])


class OperationArrays(msgspec.Struct):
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
    parameters: list[list[tuple[Any, ...]] | Operations]

    def __len__(self) -> int:
        return len(self.order)

    def keep(self, kept: Mask) -> OperationArrays:
        """Return the operations selected by a mask."""
        parameters: list[list[tuple[Any, ...]] | Operations] = []
        start = 0
        for part in self.parameters:
            mask = kept[start : start + len(part)]
            start += len(part)
            if isinstance(part, Operations):
                parameters.append(part.keep(mask))
            else:
                parameters.append([row for row, wanted in zip(part, mask.tolist(), strict=True) if wanted])
        return self._select(kept, parameters)

    def reorder(self, indexes: I64) -> OperationArrays:
        """Return the operations at `indexes`, in that order and without their parameters."""
        return self._select(indexes, [])

    def _select(
        self, indexes: I64 | Mask, parameters: list[list[tuple[Any, ...]] | Operations]
    ) -> OperationArrays:
        return OperationArrays(
            self.order[indexes],
            self.position[indexes],
            self.number[indexes],
            self.step[indexes],
            self.sender[indexes],
            self.scope[indexes],
            self.senders,
            self.scopes,
            parameters,
        )

    def rows(self) -> list[tuple[Any, ...]]:
        """Return the parameter tuple of each operation."""
        return [row for part in self.parameters for row in _rows(part)]

    def sender_of(self, index: int) -> ProcessId:
        """Return the sender of one operation."""
        return self.senders[int(self.sender[index])]

    def scope_of(self, index: int) -> Scope:
        """Return the scope of one operation."""
        return self.scopes[int(self.scope[index])]

    def by_sender(self, kept: I64) -> list[tuple[ProcessId, I64]]:
        """Group ascending operation indexes by sender, ordering the senders by their first operation."""
        if len(self.senders) == 1:
            return [(self.senders[0], kept)] if len(kept) else []
        senders = self.sender[kept]
        ordered, ends = kept[senders.argsort(kind="stable")], np.bincount(senders).cumsum().tolist()
        runs = zip(self.senders, [0, *ends], ends, strict=False)
        found = [(sender, ordered[start:stop]) for sender, start, stop in runs if stop > start]
        return sorted(found, key=lambda each: each[1].item(0))


def by_shape(entries: Sequence[DataEntry]) -> list[tuple[Shape, OperationArrays]]:
    """Group a batch by shape object (identity, not equality), in order of first occurrence."""
    parts: dict[int, tuple[Shape, list[OperationArrays]]] = {}
    start = 0
    for kind, group in groupby(entries, type):
        if kind is Operations:
            found = []
            for run in cast("Iterable[Operations]", group):
                found.append((run.shape, _of_run(run, start)))
                start += len(run)
        else:
            operations = singles(group)
            found = _of_singles(operations, start)
            start += len(operations)
        for shape, members in found:
            parts.setdefault(id(shape), (shape, []))[1].append(members)
    return [(shape, join(group)) for shape, group in parts.values()]


def _of_run(run: Operations, start: int) -> OperationArrays:
    n = len(run)
    order, step, sender = np.arange(start, start + n), np.full(n, -1), np.zeros(n, np.int64)
    return OperationArrays(
        order, run.position, run.number, step, sender, run.scope, [run.sender], list(run.scopes), [run]
    )


def _of_singles(operations: list[Operation], start: int) -> list[tuple[Shape, OperationArrays]]:
    """Group operations by shape. The arrays of all groups are views of one allocation."""
    groups: defaultdict[int, list[tuple[int, Operation]]] = defaultdict(list)
    for indexed in enumerate(operations, start):
        groups[id(indexed[1].shape)].append(indexed)
    flat: list[int] = []
    lists = []
    for group in groups.values():
        first = group[0][1]
        senders, scopes, rows = {first.sender: 0}, {first.scope: 0}, []
        for index, each in group:
            sender_index = 0 if each.sender is first.sender else senders.setdefault(each.sender, len(senders))
            scope_index = 0 if each.scope is first.scope else scopes.setdefault(each.scope, len(scopes))
            flat += index, each.position, each.number, each.step, sender_index, scope_index
            rows.append(each.parameters)
        lists.append((first.shape, list(senders), list(scopes), rows))
    order, position, number, step, sender, scope = np.array(flat, np.int64).reshape(-1, 6).T.copy()
    found, at = [], slice(0, 0)
    for shape, own_senders, own_scopes, rows in lists:
        at = slice(at.stop, at.stop + len(rows))
        arrays = order[at], position[at], number[at], step[at], sender[at], scope[at]
        found.append((shape, OperationArrays(*arrays, own_senders, own_scopes, [rows])))
    return found


def merge(parts: Sequence[OperationArrays]) -> OperationArrays:
    """Merge groups with equal shapes into batch order."""
    if len(parts) == 1:
        return parts[0]
    joined = join(sorted(parts, key=lambda part: int(part.order[0])))
    if (joined.order[1:] > joined.order[:-1]).all():
        return joined
    by_order = np.argsort(joined.order)
    rows = joined.rows()
    return joined._select(by_order, [[rows[index] for index in by_order.tolist()]])


def _rows(part: list[tuple[Any, ...]] | Operations) -> list[tuple[Any, ...]]:
    """Return the parameter tuples of one part."""
    return part.rows() if isinstance(part, Operations) else part


def join(parts: Sequence[OperationArrays]) -> OperationArrays:
    """Concatenate groups of one shape, without sorting."""
    if len(parts) == 1:
        return parts[0]
    sender, senders = _renumbered([(part.sender, part.senders) for part in parts])
    scope, scopes = _renumbered([(part.scope, part.scopes) for part in parts])
    return OperationArrays(
        np.concatenate([part.order for part in parts]),
        np.concatenate([part.position for part in parts]),
        np.concatenate([part.number for part in parts]),
        np.concatenate([part.step for part in parts]),
        sender,
        scope,
        senders,
        scopes,
        [values for part in parts for values in part.parameters],
    )


def _renumbered[V: (ProcessId, Scope)](parts: Sequence[tuple[I64, list[V]]]) -> tuple[I64, list[V]]:
    """Concatenate (indexes, values) pairs into indexes over one list of distinct values."""
    first = parts[0][1]
    if len(first) == 1 and all(items == first for _, items in parts):
        return np.concatenate([index for index, _ in parts]), first
    index_of: dict[V, int] = {}
    numbers = []
    for index, items in parts:
        codes = [index_of.setdefault(item, len(index_of)) for item in items]
        numbers.append(index if codes == [0] else np.array(codes)[index])
    return np.concatenate(numbers), list(index_of)
