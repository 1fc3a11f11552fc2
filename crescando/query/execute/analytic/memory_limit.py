"""Keep DuckDB within the memory that the process has free, since it cannot reserve before it allocates."""

import os
from contextlib import suppress
from functools import partial
from typing import Any

from crescando.client.memory import host_memory
from crescando.client.memory.pool import POOL
from crescando.common.threads import Mutex
from crescando.errors import ReadCancelledError, ReadFailedError
from crescando.query.execute.analytic.admission import OUT_OF_MEMORY
from crescando.query.execute.analytic.threads import THREADS

VARIABLE = host_memory.QUERY_VARIABLE

_STEP_BYTES = 32 << 20
"""A lowered limit is a multiple of this, so that it rarely changes."""


def configured() -> dict[str, str]:
    """Return DuckDB's setting, if the environment has one."""
    return {} if host_memory.size_in(VARIABLE) is None else {"memory_limit": os.environ[VARIABLE]}


class MemoryLimit:
    """The limit of an instance, `n_bytes`, which is at most the one that it began with. It is thread-safe."""

    def __init__(self, root: Any, errors: type[Exception]) -> None:
        self._cursor, self._errors = root.cursor(), errors
        self._lock, self._pid = Mutex(), os.getpid()
        self._shown, self._bytes_max = root.execute(
            "SELECT current_setting('memory_limit') AS size, parse_formatted_bytes(size)"
        ).fetchall()[0]
        self.n_bytes: int = self._bytes_max
        root.execute("SET allowed_configs = ['memory_limit']")
        POOL.add_cache(self, is_cheap=True)

    def fit(self, reserved_bytes: int, vector_bytes: int = 0) -> None:
        """Set the limit for a query that runs alone and has reserved some bytes. Vectors need the rest."""
        wanted = self._wanted(reserved_bytes, vector_bytes)
        if wanted < self.n_bytes // 2:  # Much of what is missing may be free in an allocator.
            POOL.trim()
            wanted = self._wanted(reserved_bytes, vector_bytes)
        if wanted != self.n_bytes:
            self._set(wanted)

    def _wanted(self, reserved_bytes: int, vector_bytes: int) -> int:
        # DuckDB does not count all that it allocates.
        share = (POOL.available_bytes() + reserved_bytes) * 4 // 5
        share -= min(vector_bytes, share // 2)
        return int(min(self._bytes_max, max(share - share % _STEP_BYTES, _STEP_BYTES)))

    def clear(self) -> None:
        """Make DuckDB's allocator return its free pages, which it does whenever the limit is set."""
        if os.getpid() == self._pid:
            with suppress(ReadCancelledError):
                THREADS.call(partial(self._set, None))

    def _set(self, n_bytes: int | None) -> None:
        with self._lock, suppress(self._errors):  # More is in use, or the instance is invalid.
            n_bytes = n_bytes or self.n_bytes
            self._cursor.execute(f"SET memory_limit = '{n_bytes}B'")
            self.n_bytes = n_bytes

    def exceeded(self) -> ReadFailedError:
        """Return the error of a query that needs more."""
        if self.n_bytes == self._bytes_max:
            limit, setting = f"the client's limit of {self._shown}", VARIABLE
        else:
            limit = f"the {self.n_bytes >> 20:,} MiB that are free for it"
            setting = f"{host_memory.VARIABLE} or the operating system's limit"
        return ReadFailedError(
            f"the query needs more memory than {limit}; select fewer rows or columns, or raise {setting}",
            sqlstate=OUT_OF_MEMORY,
        )
