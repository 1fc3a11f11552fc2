"""A ``pyarrow.RecordBatchReader`` that reports when it is closed or exported.

``RecordBatchReader.from_batches`` does neither, and cannot build a subclass. A reader from the C interface
loses the types of exceptions. So the class derives from the reader of the IPC format. Only C++ consumers use
that format, which copies each batch once.
"""

from collections.abc import Callable, Iterator
from functools import cache
from typing import Any, NoReturn


def batch_reader(
    schema: Any, batches: Iterator[Any], close: Callable[[], None], export: Callable[[object], object]
) -> Any:
    """Return a reader of `batches`. It calls `close` when it is closed, and `export` for its C stream."""
    import pyarrow as pa

    reader = _reader_class()(pa.PythonFile(_Messages(schema, batches), mode="r"))
    reader._batches, reader._close, reader._export = batches, close, export
    return reader


@cache
def _reader_class() -> Any:
    import pyarrow as pa

    class BatchReader(pa.RecordBatchStreamReader):  # type: ignore[misc]
        _batches: Iterator[Any]
        _close: Callable[[], None]
        _export: Callable[[object], object]

        def read_next_batch(self) -> Any:
            """Return the next batch, or raise `StopIteration`."""
            return next(self._batches)

        def read_all(self) -> Any:
            """Return the remaining batches as a table."""
            return pa.Table.from_batches(list(self._batches), self.schema)

        def close(self) -> None:
            """Release the source of the batches."""
            self._close()

        def __arrow_c_schema__(self) -> object:
            return self.schema.__arrow_c_schema__()

        def __arrow_c_stream__(self, requested_schema: object = None) -> object:
            return self._export(requested_schema)

        def __array__(self, *_: object, **__: object) -> NoReturn:
            """Refuse, since NumPy and pandas would otherwise take each batch for one row."""
            raise TypeError("an Arrow reader yields batches, not rows; use its read_pandas() or read_all()")

    return BatchReader


class _Messages:
    """A file with the IPC messages of a schema and its batches, which must have no dictionary arrays."""

    closed = False

    def __init__(self, schema: Any, batches: Iterator[Any]) -> None:
        self._batches, self._unread = batches, schema.serialize()

    def read_buffer(self, n_bytes: int) -> Any:
        """Return some bytes of the current message, or else of the next; none at the end."""
        if n_bytes and not len(self._unread) and (batch := next(self._batches, None)) is not None:
            self._unread = batch.serialize()
        found, self._unread = self._unread[:n_bytes], self._unread[n_bytes:]
        return found

    def read(self, n_bytes: int) -> bytes:
        """Like `read_buffer`, with a copy."""
        return bytes(self.read_buffer(n_bytes))

    def close(self) -> None:
        """Do nothing."""
