"""A cursor for `documents` that steps through large JSON files and decodes only what is requested."""

import json
import re
from collections import deque
from collections.abc import Iterator
from typing import Any

from crescando.errors import FileError
from crescando.files.jsonlines import decode
from crescando.files.source import RECORD_BYTES_MAX, SourceFile

_SPACE = re.compile(r"[ \t\r\n]*")
_COMMA = re.compile(r"[ \t\r\n]*,[ \t\r\n]*")
_TOKEN_MAX = 16
"""A token that is cut by the end of a chunk fails, or ends early, within this many characters of it."""


class JsonCursor:
    """A read position in a JSON file, with a buffer that holds the current chunk."""

    def __init__(self, source: SourceFile) -> None:
        self._chunks = source.decoded()
        self._text, self._at, self._is_last = "", 0, False
        self._line, self._counted = 1, 0  # The line number at buffer offset `_counted`.

    @property
    def line(self) -> int:
        """The line on which the next token begins."""
        self.peek()
        return self._advance_line()

    def peek(self) -> str:
        """Return the first character of the next token, or an empty string at the end."""
        while True:
            self._at = _SPACE.match(self._text, self._at).end()  # type: ignore[union-attr]
            if self._at < len(self._text) or self._is_last:
                return self._text[self._at : self._at + 1]
            self._fill()

    def value(self) -> Any:
        """Consume and return the next value. Raises `FileError` if it exceeds `RECORD_BYTES_MAX`."""
        self.peek()
        while True:
            try:
                value, end = decode(self._text, self._at)
                if self._is_last or end < len(self._text) - _TOKEN_MAX:
                    self._at = end
                    return value
            except json.JSONDecodeError as error:
                is_cut = error.pos >= len(self._text) - _TOKEN_MAX or error.msg.startswith("Unterminated")
                if self._is_last or not is_cut:
                    self._at = error.pos
                    raise self._invalid(error.msg) from None
            except FileError as error:
                error.line = self.line
                raise
            if len(self._text) - self._at > RECORD_BYTES_MAX:
                problem = f"the value exceeds {RECORD_BYTES_MAX >> 20} MiB; select its rows with --records"
                raise FileError(problem, self.line)
            self._fill()

    def items(self) -> Iterator[None]:
        """Stop before each element of the next array. The caller consumes the element."""
        return self._elements("[", "]")

    def values(self) -> Iterator[tuple[int, Any]]:
        """Consume the next array, and yield each element with its line."""
        for _ in self.items():
            yield self.line, self.value()
            # The elements that end well inside the chunk need none of the checks in `value`.
            text, limit = self._text, len(self._text) - _TOKEN_MAX
            while comma := _COMMA.match(text, self._at):
                try:
                    value, end = decode(text, comma.end())
                except json.JSONDecodeError, FileError:
                    break
                if end >= limit:
                    break
                self._at = comma.end()
                line, self._at = self._advance_line(), end
                yield line, value

    def members(self) -> Iterator[str]:
        """Yield each key of the next object. The caller consumes the value."""
        for _ in self._elements("{", "}"):
            if self.peek() != '"':
                raise self._invalid("Expecting a key in double quotes")
            key = self.value()
            self._expect(":")
            yield key

    def skip(self, depth: int = 4) -> None:
        """Consume a value without holding all of it in memory."""
        first = self.peek()
        if first == "[":
            deque(self.values(), 0)
        elif first == "{" and depth:
            for _ in self.members():
                self.skip(depth - 1)
        else:
            self.value()

    def _elements(self, opening: str, closing: str) -> Iterator[None]:
        self._expect(opening)
        if self.peek() != closing:
            yield
            while self.peek() == ",":
                self._at += 1
                yield
        self._expect(closing)

    def _expect(self, token: str) -> None:
        if self.peek() != token:
            raise self._invalid(f"Expecting {token!r}" + " or ','" * (token in "]}"))
        self._at += 1

    def _invalid(self, problem: str) -> FileError:
        rest = self._text[self._at : self._at + 20]
        where = f"at {rest!r}" if rest else "at the end of the file"
        return FileError(f"invalid JSON {where} ({problem}); repair the file", self._advance_line())

    def _advance_line(self) -> int:
        self._line += self._text.count("\n", self._counted, self._at)
        self._counted = self._at
        return self._line

    def _fill(self) -> None:
        self._advance_line()
        data, self._is_last = next(self._chunks)
        self._text, self._at, self._counted = self._text[self._at :] + data.decode(), 0, 0
