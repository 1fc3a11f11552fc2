"""Rewrites the strings of a file whose meaning depends on both the column's type and the load's options."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from crescando.catalog.datatypes import elements, json
from crescando.catalog.datatypes.array_literals import join_array, mapped, split_array
from crescando.catalog.datatypes.datetimes import microseconds
from crescando.catalog.datatypes.registry import DataError
from crescando.errors import FileError, TypeMismatchError
from crescando.files import dates
from crescando.files.base import Findings, Indices, Mask, matches, shown
from crescando.schema import DataType
from crescando.sql.constant import parse_datetime

_NONZERO = r"\s*[-+]?[\d.]*[1-9][\d.]*\s*"
_BARE_NUMBERS = {DataType("interval"): _NONZERO, DataType("interval[]"): f'.*[{{,]\\s*"?{_NONZERO}"?[,}}].*'}
_INSTANTS = DataType("timestamp[]")


class DeclaredStrings:
    """One column of a batch, as Arrow strings. Staging parses the results, and reports invalid ones."""

    def __init__(self, name: str, strings: Any, lines: Indices, findings: Findings) -> None:
        self._name, self._strings, self._lines, self._findings = name, strings, lines, findings

    def for_type(self, kind: DataType, timezone: str | None) -> Any:
        """Apply the time zone to the elements of arrays, and warn about intervals without a unit."""
        if kind in _BARE_NUMBERS:
            is_bare = matches(self._strings.fill_null(""), _BARE_NUMBERS[kind])
            if is_bare.any():
                fix = "add one, as in '2 days', or format a spreadsheet's cell as [h]:mm:ss"
                self._warn(int(is_bare.argmax()), f"has no unit and was read as seconds; {fix}")
        if kind is _INSTANTS:
            return self._rewritten(self._strings, lambda row, x: self._localized(row, x, timezone))
        return self._strings

    def as_documents(self, is_string: Mask) -> Any:
        """Return the values of a JSON file for a JSON column. A string can hold a document, or be one."""
        is_scalar = is_string & ~matches(self._strings.fill_null(""), r"\s*[\[{].*")
        scalars = pc.if_else(is_scalar, self._strings, pa.scalar(None, pa.string()))
        return pc.coalesce(self._rewritten(scalars, self._document), self._strings)

    def _document(self, row: int, string: str) -> str:
        try:
            json.checked(string)
        except DataError:
            return json.quoted(string)
        if not string.startswith('"'):
            self._warn(row, "is a string and was read as the JSON that it holds; quote it twice to keep it")
        return string

    def _localized(self, row: int, literal: str, timezone: str | None) -> str:
        def localize(element: str) -> str:
            if (local := parse_datetime(element.strip())).tzinfo:
                return element
            if timezone is None:
                problem = "has no UTC offset; specify --timezone, such as UTC or Europe/Paris"
                raise self._message(row, problem)
            try:
                instant = dates.localize(np.array([microseconds(local)]), timezone)
                return elements.to_string(DataType.TIMESTAMP, int(instant[0]))
            except ValueError, OverflowError:
                raise self._message(row, f"is not one instant in {timezone}; add its UTC offset") from None

        with suppress(DataError, TypeMismatchError):
            return join_array(mapped(localize, split_array(literal)))
        return literal

    @staticmethod
    def _rewritten(strings: Any, rewrite: Callable[[int, str], str]) -> Any:
        """Call `rewrite` with each distinct string and its first row."""
        encoded = strings.dictionary_encode()
        rows = pc.index_in(encoded.dictionary, strings).to_pylist()
        results = list(map(rewrite, rows, encoded.dictionary.to_pylist()))
        return pa.array(results, pa.string()).take(encoded.indices)

    def _message(self, row: int, problem: str) -> FileError:
        return FileError(f"{shown(self._strings[row].as_py())} {problem}", int(self._lines[row]), self._name)

    def _warn(self, row: int, problem: str) -> None:
        """Report only the column's first value with a problem."""
        if (key := (self._name, problem)) not in self._findings.warnings:
            self._findings.warnings[key] = str(self._findings.locate(self._message(row, problem)))
