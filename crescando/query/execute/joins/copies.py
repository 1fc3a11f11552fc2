"""Copies of the tables that a join needs whole, for storage processes that have only a part of them.

A copy is read from the round's snapshot, and sent with its first join. It serves later rounds until the
table's stamps change, so a table is sent once per version.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Collection, Hashable, Mapping
from dataclasses import dataclass

from crescando.client.execution.merge import rows_answer
from crescando.client.execution.stamps import Stamps, stamp_request, stamps_of
from crescando.client.futures.waiting import Steps
from crescando.engine.statement.relations import encode_copy
from crescando.engine.statement.shape import ColumnRef, Kind, Projection, Shape
from crescando.protocol.requests import Request
from crescando.query.execute.joins.reader import Reader
from crescando.schema import TableSchema
from crescando.types import FULL_RING

CACHE_BYTES = 128 << 20
"""The size of the copies that a session keeps, to send them again to a process that lacks one."""


@dataclass(slots=True, eq=False)
class Copy:
    """Some columns of a table, encoded. Storage processes know it by its `token`."""

    stamps: Stamps
    token: int
    data: bytes
    is_sent: bool = False


def whole_table(schema: TableSchema, columns: Collection[int]) -> Request:
    """Return the read of some columns of all rows; without any, of the first column."""
    chosen = [each for each in schema.columns if each.id in columns] or schema.columns[:1]
    outputs = tuple(Projection(str(each.id), ColumnRef(each.id, each.type)) for each in chosen)
    shape = Shape(Kind.READ, schema.id, schema.version, projections=outputs, names=-1)
    return Request(shape, (), (FULL_RING,), schema=schema)


class Copies:
    """The latest copies of a session; the least recently used is evicted. It is thread-safe."""

    def __init__(self) -> None:
        self._entries: OrderedDict[Hashable, Copy] = OrderedDict()
        self._lock = threading.Lock()

    def current(self, reader: Reader, wanted: Mapping[TableSchema, frozenset[int]]) -> Steps[list[Copy]]:
        """Return a copy of the given columns of each table, as the reader's snapshot has them."""
        sent = yield from reader.read([stamp_request(schema, reader.nonce()) for schema in wanted])
        stamps = {key: stamps_of(each.result()) for key, each in zip(wanted.items(), sent, strict=True)}
        known = {key: self._entries.get(key) for key in stamps}
        found = {key: copy for key, copy in known.items() if copy is not None and copy.stamps == stamps[key]}
        stale = [key for key in stamps if key not in found]
        sent = yield from reader.read([whole_table(*key) for key in stale])
        for key, each in zip(stale, sent, strict=True):
            answer = rows_answer()(each.result())
            data = encode_copy(list(map(int, answer.names)), answer._columns)
            found[key] = Copy(stamps[key], reader.nonce(), data)
        with self._lock:
            for key, copy in found.items():
                self._entries[key] = copy
                self._entries.move_to_end(key)
            while sum(len(each.data) for each in self._entries.values()) > CACHE_BYTES:
                self._entries.popitem(last=False)
        return [found[key] for key in stamps]
