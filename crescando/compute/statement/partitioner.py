"""Call a `Partitioner` plug-in: convert its arguments and validate its results.

Only clients run partitioners. They send positions along with the rows, so a faulty or missing plug-in cannot
stop a storage process or give replicas different inputs. `backend.partitioners` detects a changed plug-in by
comparing it with the positions that rows store. For engines that cannot sample those, the schema stores a
*fingerprint*: a hash of the positions of fixed keys.
"""

import hashlib
import operator
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from decimal import Decimal
from functools import lru_cache
from typing import Any

import numpy as np
from msgspec.structs import replace
from numpy.typing import NDArray

from crescando.catalog.datatypes import vardecimal
from crescando.compute.statement.shape import Column, Scalar
from crescando.errors import PluginError
from crescando.registry import Plugin
from crescando.schema import CustomPartition, DataType, TableSchema
from crescando.types import FULL_RING, RING_MAX, KeyRange

_RECHECKED = 16
"""About this many keys of each call are computed twice, to detect nondeterminism."""

# Stored fingerprints depend on these probe keys; they must never change.
_NUMBERS = (0, 1, 2, 7, 42, 100, -1, 2_013, 19_000, 1_000_003)
_STRINGS = ("", "a", "Z", "42", "JFK", "eu-1", "us/west:7", "2013-01-01", "a@example.org", "\u00e9t\u00e9")

_DECIMALS = "decimal:"
"""A table with a fingerprint that begins otherwise has placed wide decimals by their stored bytes."""


class RejectedKeyError(PluginError):
    """A partitioner raised an exception. Such a key cannot be stored, but a predicate may name it."""


class CheckedPartitioner:
    """A partitioner plug-in for one key type. Any failure is raised as a `PluginError` that names it."""

    def __init__(self, plugin: Plugin, kind: DataType, fingerprint: str = "") -> None:
        self._plugin = plugin
        self._kind = kind
        self._stored_fingerprint = fingerprint
        self._unpacks = kind.is_wide_decimal and (not fingerprint or fingerprint.startswith(_DECIMALS))
        self._partitioner = plugin.call()

    def positions(self, column: Column) -> NDArray[np.uint64]:
        """Return the position of each key. NULL is placed at 0, as is NaN, which its owners reject."""
        present = column.values == column.values
        if column.valid is not None:
            present &= column.valid
        positions, values = np.zeros(len(column), np.uint64), column.values[present]
        if len(values) and self._kind.is_textual:
            codes, inverse = np.unique(values, return_inverse=True)
            keys = self._keys(column.strings.take(codes.astype(np.int64)).to_list())
            positions[present] = self._rechecked(keys, self._call(keys))[inverse]
        elif len(values):
            keys = self._keys(values)
            positions[present] = self._rechecked(keys, self._call(keys))
        return positions

    def ranges(self, low: Scalar, high: Scalar) -> tuple[KeyRange, ...]:
        """Return the possibly overlapping ranges of the keys from `low` to `high`; None is unbounded."""
        method = getattr(self._partitioner, "ranges", None)
        if method is None or (low is None and high is None):
            return (FULL_RING,)
        bounds = tuple(None if each is None else self._keys([each]).item() for each in (low, high))
        call = f"ranges{bounds!r:.200}"
        returned = self._returned(call, method, *bounds)
        with self._reported(call):
            found = tuple(KeyRange(_position(first), _position(last)) for first, last in returned)
            if any(first > last for first, last in found):
                raise ValueError("a range ends before it begins")
        return found

    def sought_positions(self, column: Column, rejected: dict[Scalar, str]) -> NDArray[np.uint64]:
        """Like `positions`, for keys that only identify rows.

        A rejected key gets 0, and is added to `rejected` with the error's message. The caller must verify
        that no row has it, because a plug-in that is merely failing raises exceptions too.
        """
        try:
            return self.positions(column)
        except RejectedKeyError as error:
            if len(column) == 1:
                rejected[column.to_list()[0]] = str(error)
                return np.zeros(1, np.uint64)
        halves = column.slice(0, len(column) // 2), column.slice(len(column) // 2, len(column))
        return np.concatenate([self.sought_positions(each, rejected) for each in halves])

    def fingerprint(self) -> str:
        """Hash the positions of fixed probe keys and of the partitioner's ``examples``."""
        probes: Any = _STRINGS if self._kind.is_textual else _NUMBERS
        if self._unpacks:
            probes = [vardecimal.pack(vardecimal.rescaled(Decimal(x), self._kind.scale)) for x in _NUMBERS]
        keys = self._keys([each.encode() for each in probes] if self._kind is DataType.BYTES else probes)
        found: list[int] = []
        for key in keys.reshape(-1, 1):
            try:
                position = self._call(key)
            except PluginError:
                continue  # A partitioner may accept only some keys.
            found += self._rechecked(key, position).tolist()
        with self._reported("examples"):
            examples = np.sort(np.array(list(getattr(self._partitioner, "examples", ())), keys.dtype))
        if len(examples):
            found += self._rechecked(examples, self._call(examples)).tolist()
        digest = hashlib.blake2b(np.array(found, "<u8").tobytes(), digest_size=8).hexdigest()
        return _DECIMALS + digest if self._unpacks else digest

    def require_fingerprint(self, table: str) -> None:
        """Raise `PluginError` unless the probe keys get the same positions as when a table was created."""
        if self._stored_fingerprint and self._stored_fingerprint != self.fingerprint():
            raise self._changed(f"computes other positions than when table {table!r} was created")

    def require_positions(self, table: str, column: Column, stored: NDArray[np.uint64]) -> None:
        """Raise `PluginError` unless some keys of a table get the positions that their rows store."""
        try:
            differing = column.keep(self.positions(column) != stored)
        except RejectedKeyError as error:
            problem = f"rejects a key that table {table!r} stores ({error.__cause__!r:.200})"
        else:
            if not len(differing):
                return
            key = self._keys(differing.slice(0, 1).to_list()).item()
            problem = f"computes other positions than table {table!r} stores, as for key {key!r:.100}"
        raise self._changed(problem)

    def _changed(self, problem: str) -> PluginError:
        return PluginError(
            f"{self._plugin} {problem}: it has changed or is not deterministic (Python's hash() differs "
            "between processes); use the original code, or place the rows anew with a backup and a restore"
        )

    def _keys(self, physical: Any) -> NDArray[Any]:
        kind = self._kind
        if self._unpacks:
            return np.array(list(map(vardecimal.unpack, physical)), object)
        if kind.is_textual:
            return np.array(physical, object)
        if kind.is_decimal:
            return np.array([Decimal(f"{each}e-{kind.scale}") for each in physical], object)
        if kind.is_float:
            return np.asarray(physical, np.float64) + 0.0  # -0.0 is the same key as 0.0.
        if kind is DataType.DATE or kind.is_timestamp:
            return np.asarray(physical, np.int64).view("M8[us]" if kind.is_timestamp else "M8[D]")
        return np.asarray(physical, np.bool_ if kind is DataType.BOOL else np.int64)

    def _call(self, keys: NDArray[Any]) -> NDArray[np.uint64]:
        found = self._returned("positions()", self._partitioner.positions, keys.copy())
        with self._reported("positions()"):
            if type(found) is not np.ndarray or found.dtype.kind not in "iu" or (found < 0).any():
                # NumPy would convert a list of small and large integers to floats.
                found = [_position(each) for each in found]
            positions = np.array(found, np.uint64)
            if positions.shape != keys.shape:
                raise ValueError(f"the result has shape {positions.shape}, not {keys.shape}")
        return positions

    def _rechecked(self, keys: NDArray[Any], positions: NDArray[np.uint64]) -> NDArray[np.uint64]:
        """Return `positions` after computing a sample again; raise `PluginError` if it differs."""
        sample = slice(None, None, -max(2, len(keys) // _RECHECKED))
        changed = keys[sample][self._call(keys[sample]) != positions[sample]]
        if len(changed):
            raise PluginError(
                f"{self._plugin} is not deterministic: key {changed.item(0)!r:.100} got two positions; "
                "a position must depend on the key and the options only"
            )
        return positions

    def _returned(self, call: str, method: Callable[..., Any], *arguments: Any) -> Any:
        try:
            found = method(*arguments)
            return list(found) if hasattr(found, "__next__") else found
        except Exception as error:
            raise RejectedKeyError(self._failure(call, error)) from error

    @contextmanager
    def _reported(self, call: str) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            raise PluginError(self._failure(call, error)) from error

    def _failure(self, call: str, error: Exception) -> str:
        return (
            f"{self._plugin} failed in {call}: {type(error).__name__}: {error!s:.300}; "
            "correct the key or the plug-in"
        )


def _position(value: Any) -> int:
    if not isinstance(value, (int, np.integer)) or not 0 <= operator.index(value) <= RING_MAX:
        raise ValueError(f"position {value!r:.50} is not an integer from 0 to 2**64 - 1")
    return int(value)


def with_fingerprint(schema: TableSchema) -> TableSchema:
    """Record in a new table's schema how its partitioner behaves in this process."""
    partition = schema.partition
    if not isinstance(partition, CustomPartition):
        return schema
    kind = schema.column(schema.partition_key).type
    partitioner = CheckedPartitioner(partition.plugin, kind, partition.fingerprint)
    return replace(schema, partition=replace(partition, fingerprint=partitioner.fingerprint()))


def partitioner_of(schema: TableSchema) -> CheckedPartitioner:
    """Return a table's partitioner plug-in; raises `PluginError` if this process lacks its version."""
    partition = schema.partition
    assert isinstance(partition, CustomPartition)
    return load_partitioner(partition, schema.column(schema.partition_key).type, id(partition.plugin.factory))


@lru_cache(maxsize=256)
def load_partitioner(partition: CustomPartition, kind: DataType, _definition: int) -> CheckedPartitioner:
    """Create a partitioner once for each definition of its factory."""
    return CheckedPartitioner(partition.plugin, kind, partition.fingerprint)
