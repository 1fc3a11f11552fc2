"""``COPY ... TO STDOUT``: the rows of a table or a result, as CopyData messages."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from crescando import Answer, Pinned, Session, errors
from crescando.sql.clock import ACTUAL
from crescando.sql.parser.copy import Copy
from crescando.sql.search_path import SearchPath
from crescando_postgres import messages
from crescando_postgres.copy.splitting import BINARY_SIGNATURE
from crescando_postgres.copy.tables import LEASE_S, find_table, quoted_names
from crescando_postgres.types import ResultField, field_of, vectors
from crescando_postgres.types.styles import Styles, styled

VALUES_PER_STEP = 1 << 17
"""How many values are encoded before the client must accept them."""

_TEXT_ESCAPES = {b"\\": b"\\", b"\b": b"b", b"\f": b"f", b"\n": b"n", b"\r": b"r", b"\t": b"t", b"\v": b"v"}

Page = Answer | Sequence[Sequence[Any]]


class CopyOut:
    """Produces one COPY. Call `start` or `start_with`, iterate over `messages`, and always call `close`."""

    def __init__(self, session: Session, copy: Copy, *, zone: str = "", styles: Styles | None = None) -> None:
        self._session, self._copy, self._zone = session, copy, zone
        self._styles = styles
        self._thread = ThreadPoolExecutor(1, "crescando-copy")
        self._pinned: Pinned | None = None
        self._is_closed = False
        self.n_columns = self.n_rows = 0

    async def start(self, path: SearchPath = ACTUAL.path) -> None:
        """Begin to read the table, from a pinned snapshot unless a transaction is open."""
        table, columns = await find_table(self._session, self._copy, path)
        names = [column.name for column in columns]
        if self._session.in_transaction:
            answer = await self._session.sql_nowait(
                f"SELECT {quoted_names(names)} FROM {quoted_names([table.name])}"
            )
            assert isinstance(answer, Answer)
            self.start_with(list(map(field_of, columns)), answer)
        else:
            await asyncio.wrap_future(self._thread.submit(self._pin, table.name))

    def start_with(self, fields: Sequence[ResultField], rows: Page) -> None:
        """Begin to copy the result of the statement's query."""
        self._begin(fields, iter([rows]))

    async def messages(self) -> AsyncIterator[bytes]:
        """Yield the CopyData messages in batches. Nothing is read before the previous batch was taken."""
        while (batch := await asyncio.wrap_future(self._thread.submit(next, self._batches, b""))) != b"":
            yield batch

    async def close(self) -> None:
        """Release the snapshot. Closing again has no effect."""
        if not self._is_closed:
            self._is_closed = True
            released = self._thread.submit(self._release)
            self._thread.shutdown(wait=False)
            await asyncio.shield(asyncio.wrap_future(released))

    def _pin(self, table: str) -> None:
        self._pinned = pinned = self._session.pin(table, lease_s=LEASE_S)
        schema = pinned.ticket.schema(table)
        names = self._copy.columns or [each.name for each in schema.columns if not each.generated]
        parts = (
            self._session.read_pinned(pinned.ticket, each, columns=names) for each in pinned.parts(table)
        )
        self._begin([field_of(schema.column(name)) for name in names], (x for part in parts for x in part))

    def _release(self) -> None:
        # If the store cannot be reached, the lease ends the pin.
        with suppress(errors.CrescandoError):
            if self._pinned is not None:
                self._pinned.close()

    def _begin(self, fields: Sequence[ResultField], pages: Iterator[Page]) -> None:
        self._fields, self.n_columns = fields, len(fields)
        self._is_quoted = self._copy.forced("force_quote", [field.name for field in fields])
        self._batches = self._encode(pages)

    def _encode(self, pages: Iterator[Page]) -> Iterator[bytes]:
        copy = self._copy
        if copy.has_header:
            names = [pa.array([field.name.encode()], vectors.BYTES) for field in self._fields]
            yield vectors.framed(b"d", _lines(copy, names, [False] * len(names)))
        # Drivers expect the binary header in one message with the first row.
        header = BINARY_SIGNATURE + bytes(8) if copy.is_binary else b""
        for columns in (each for page in pages for each in self._columns(page)):
            rows = vectors.tuples(columns) if copy.is_binary else _lines(copy, columns, self._is_quoted)
            self.n_rows += len(rows)
            if header:
                yield messages.copy_data(header + rows[0].as_py()) + vectors.framed(b"d", rows[1:])
                header = b""
            else:
                yield vectors.framed(b"d", rows)
        if copy.is_binary:
            yield messages.copy_data(header + b"\xff\xff")

    def _columns(self, page: Page) -> Iterator[list[pa.Array]]:
        step, is_binary = max(1, VALUES_PER_STEP // max(1, self.n_columns)), self._copy.is_binary
        for start in range(0, len(page), step):
            rows = page.slice(start, start + step) if isinstance(page, Answer) else page[start : start + step]
            fields = self._fields
            if self._styles:
                rows, fields = styled(rows, fields, [is_binary] * len(fields), self._styles)
            if isinstance(rows, Answer):
                parts = zip(rows.by_column(), fields, strict=False)
                yield [vectors.encode_column(x, field, is_binary, self._zone) for x, field in parts]
            else:
                pairs = zip(zip(*rows, strict=True), fields, strict=False)
                yield [vectors.encode_values(x, field, is_binary, self._zone) for x, field in pairs]


def _lines(copy: Copy, columns: Sequence[pa.Array], is_quoted: Sequence[bool]) -> pa.Array:
    if copy.format == "csv":
        columns = [_csv(copy, each, x, len(columns) == 1) for each, x in zip(columns, is_quoted, strict=True)]
    else:
        escapes = _TEXT_ESCAPES | {copy.delimiter: _TEXT_ESCAPES.get(copy.delimiter, copy.delimiter)}
        columns = [_replaced(each, {old: b"\\" + new for old, new in escapes.items()}) for each in columns]
    return vectors.joined([vectors.joined(columns, copy.delimiter, copy.null), b"\n"])


def _replaced(column: pa.Array, replacements: dict[bytes, bytes]) -> pa.Array:
    """Apply replacements in order; the first may be that of the character that the others add."""
    data = vectors.content(column)
    for old, new in replacements.items():
        if old in data:
            column = pc.replace_substring(column, old, new)
    return column


def _csv(copy: Copy, column: pa.Array, is_forced: bool, is_alone: bool) -> pa.Array:
    needs_quotes = column.is_valid()
    if not is_forced:
        # Alone on a line, \. would end the data.
        reserved = pa.array([copy.null, b"\\."] if is_alone else [copy.null], vectors.BYTES)
        needs_quotes, data = pc.is_in(column, reserved), vectors.content(column)
        for each in (copy.delimiter, copy.quote, b"\n", b"\r"):
            if each in data:
                needs_quotes = pc.or_(needs_quotes, pc.match_substring(column, each))
    if not needs_quotes.true_count:
        return column
    escaped = _replaced(column, {each: copy.escape + each for each in (copy.escape, copy.quote)})
    return pc.if_else(needs_quotes, vectors.joined([copy.quote, escaped, copy.quote]), column)
