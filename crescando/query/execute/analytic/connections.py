"""Connections to DuckDB that hold the inputs of one query, and a pool of those that can run it again.

On a few rows, declaring the inputs and binding the query cost as much as running it. DuckDB plans every
execution that scans an input, even of a prepared statement, so the plan itself cannot be kept.
"""

import threading
from collections.abc import Hashable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import count
from typing import Any

from crescando.query.execute.analytic import measuring, partition_sizes, routines
from crescando.query.execute.analytic.compiler import CompiledQuery

IDLE_MAX = 128

_JOINED_ROWS_MAX = 4_096
"""With more rows in several inputs, DuckDB needs their sizes to order joins. A `_Slot` hides them."""

_SQL_MAX = 1 << 16

_NUMBERS = count()


class _Slot:
    """An input whose rows can be replaced."""

    def __init__(self, table: Any) -> None:
        self.table, self._schema = table, table.schema

    def __arrow_c_schema__(self) -> Any:
        return self._schema.__arrow_c_schema__()

    def __arrow_c_stream__(self, requested_schema: Any = None) -> Any:
        return self.table.__arrow_c_stream__(requested_schema)


class Connection:
    """A connection for one query. It can run that repeatedly if it has a `key`.

    It passes its `number` to each callback and routine; see `callbacks.Caller`.
    """

    def __init__(self, cursor: Any, program: CompiledQuery, key: Hashable) -> None:
        self.cursor, self._sql, self.key, self.number = cursor, program.sql, key, next(_NUMBERS)
        # Users' strings are parameters, so only calls can match.
        for name in (
            *(each.name for each in program.bindings.callbacks),
            *routines.NAMES.values(),
            *measuring.NAMES,
            partition_sizes.CLAIM,
        ):
            self._sql = self._sql.replace(f'"{name}"(', f'"{name}"({self.number}, ')
        self._slots: list[_Slot] = []
        self._relation: Any = None
        self._parameters: Mapping[str, Any] | None = None

    def relation(self, tables: Sequence[Any], parameters: Mapping[str, Any]) -> Any:
        """Return the query over these Arrow tables, which runs whenever it is read."""
        if self._relation is None:
            self._slots = list(map(_Slot, tables)) if self.key else []
            for number, source in enumerate(self._slots or tables):
                self.cursor.register(f"t{number}", source)
        else:
            for slot, table in zip(self._slots, tables, strict=True):
                slot.table = table
        if parameters != self._parameters:
            self._relation = self.cursor.sql(self._sql, params=parameters or None)
            self._parameters = parameters
        return self._relation

    def release_rows(self) -> None:
        """Forget the inputs."""
        for slot in self._slots:
            slot.table = None


def reuse_key(sql: str, tables: Sequence[Any]) -> Hashable:
    """Return what the executions on one connection have in common, or None if this one needs its own."""
    is_large_join = len(tables) > 1 and sum(map(len, tables)) > _JOINED_ROWS_MAX
    if is_large_join or len(sql) > _SQL_MAX:
        return None
    return sql, tuple(each.schema for each in tables)


class ConnectionPool:
    """The idle connections of an instance. It is thread-safe, given the lock that guards `root`."""

    def __init__(self, root: Any, lock: threading.RLock) -> None:
        self._root, self._lock = root, lock
        self._idle: list[Connection] = []
        """The most recently used comes first."""

    @contextmanager
    def connection(self, program: CompiledQuery, key: Hashable) -> Iterator[Connection]:
        """Lend a connection. It is closed if it has no `reuse_key`, or if the block fails."""
        connection = self._take(program, key)
        try:
            yield connection
        except BaseException:
            connection.key = None
            raise
        finally:
            connection.release_rows()
            self._put_back(connection)

    def _take(self, program: CompiledQuery, key: Hashable) -> Connection:
        with self._lock:
            for index, each in enumerate(self._idle):
                if each.key == key:
                    return self._idle.pop(index)
            return Connection(self._root.cursor(), program, key)

    def _put_back(self, connection: Connection) -> None:
        if connection.key:
            with self._lock:
                self._idle.insert(0, connection)
                if len(self._idle) <= IDLE_MAX:
                    return
                connection = self._idle.pop()
        connection.cursor.close()
