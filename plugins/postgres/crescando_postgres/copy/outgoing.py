"""``COPY ... TO STDOUT``: the pages of a result, as CopyData messages."""

import asyncio
from collections.abc import AsyncIterator, Iterator, Sequence
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from crescando import Answer
from crescando.sql.parser.copy import Copy
from crescando_postgres import messages
from crescando_postgres.copy.splitting import BINARY_SIGNATURE
from crescando_postgres.errors import PgError
from crescando_postgres.types import ResultField, vectors
from crescando_postgres.types.styles import Styles, styled

VALUES_PER_STEP = 1 << 17
"""How many values are encoded before the client must accept them."""

_BINARY_HEADER = BINARY_SIGNATURE + bytes(8)
_TEXT_ESCAPES = {b"\\": b"\\", b"\b": b"b", b"\f": b"f", b"\n": b"n", b"\r": b"r", b"\t": b"t", b"\v": b"v"}

Page = Answer | Sequence[Sequence[Any]]


class CopyOut:
    """Encodes the rows of one COPY."""

    def __init__(
        self, copy: Copy, fields: Sequence[ResultField], *, zone: str = "", styles: Styles | None = None
    ) -> None:
        if len(fields) == 0:
            raise PgError(
                "0A000", "COPY of a query without columns is not supported", hint="Select a column."
            )
        self._copy, self._fields, self._zone, self._styles = copy, fields, zone, styles
        self._is_quoted = copy.forced("force_quote", [field.name for field in fields])
        self.n_rows = 0

    async def messages(self, pages: AsyncIterator[Page]) -> AsyncIterator[bytes]:
        """Yield the CopyData messages in batches. Nothing is read before the previous batch was taken."""
        copy = self._copy
        if copy.has_header:
            names = [pa.array([field.name.encode()], vectors.BYTES) for field in self._fields]
            yield vectors.framed(b"d", _lines(copy, names, [False] * len(names)))
        async for page in pages:
            batches = map(self._encode, self._columns(page))
            while batch := await asyncio.to_thread(next, batches, b""):
                yield batch
        if copy.is_binary:
            yield messages.copy_data((b"" if self.n_rows else _BINARY_HEADER) + b"\xff\xff")

    def _encode(self, columns: list[pa.Array]) -> bytes:
        copy, is_first = self._copy, not self.n_rows
        rows = vectors.tuples(columns) if copy.is_binary else _lines(copy, columns, self._is_quoted)
        self.n_rows += len(rows)
        if copy.is_binary and is_first:  # Drivers expect the header in one message with the first row.
            return messages.copy_data(_BINARY_HEADER + rows[0].as_py()) + vectors.framed(b"d", rows[1:])
        return vectors.framed(b"d", rows)

    def _columns(self, page: Page) -> Iterator[list[pa.Array]]:
        step, is_binary = max(1, VALUES_PER_STEP // max(1, len(self._fields))), self._copy.is_binary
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
