"""The options, batches and string conventions that readers and writers share."""

import re
import unicodedata
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from crescando.errors import FileError
from crescando.schema import DataType

Mask = NDArray[np.bool_]
Indices = NDArray[Any]

NULL = "\\N"
"""Unquoted, this is NULL in a column of any type."""

MARKERS = (NULL, "NA", "N/A", "n/a", "#N/A", "<NA>", "NULL", "null", "None", "NaT")
"""NULL markers: common spellings of a missing value. In a string column they can also be data."""

SPACES = " \t\xa0"

FORMULA = "'*(?:[\t\r\n]|[ \xa0]*[-=+@－＝＋＠])"
"""The start of a string that export prefixes with an apostrophe. ``'*`` makes that reversible."""

TOTAL = r"(?i:(?:grand |sub-?)?total[se]?|totaal|sum|summe|gesamt(?:summe|ergebnis)?|insgesamt) ?:?"

FILE_STRIDE = 1 << 40
"""In a load of several files, line n of file i has the number ``i * FILE_STRIDE + n``."""


@dataclass(frozen=True, slots=True)
class Options:
    """The validated options of `load_file`."""

    key: tuple[str, ...]
    types: Mapping[str, DataType]
    ignore: tuple[str, ...]
    delimiter: str | None
    quote: str
    header: bool | None
    names: tuple[str, ...]
    skip: int | None
    skip_footer: int | None
    null: tuple[str, ...] | None
    decimal: str | None
    date_order: str | None
    date_formats: Mapping[str, str]
    timezone: str | None
    raw: bool
    sheet: str | int | None
    records: str | None
    orient: str | None


@dataclass(slots=True)
class Findings:
    """The notes and warnings of a load report, keyed by topic so that a second pass does not repeat them."""

    notes: dict[object, str] = field(default_factory=dict)
    warnings: dict[object, str] = field(default_factory=dict)
    unit: str = "line"
    files: list[str] = field(default_factory=list)
    """The files of a folder or pattern; empty for a single file."""

    def location(self, line: int) -> str:
        """Format a `Batch` line number for a message, with its file if there are several."""
        index, line = divmod(line, FILE_STRIDE)
        return (f"{self.files[index]}, " if self.files else "") + f"{self.unit} {line}"

    def locate(self, error: FileError) -> FileError:
        """Split an error's `Batch` line number into the file and the line within it."""
        error.unit = self.unit
        if self.files and error.line and not error.path:
            index, error.line = divmod(error.line, FILE_STRIDE)
            error.path = self.files[index]
        return error

    def warn(self, message: FileError) -> None:
        """Add a warning about a line or column."""
        string = str(self.locate(message))
        self.warnings[string] = string


class Cells(NamedTuple):
    """One column of a batch as dictionary-encoded strings, so that each distinct one is parsed once.

    `values` is the dictionary, `quoted` flags its entries, and `codes` has one index per row. An unquoted
    empty string is NULL.
    """

    values: Any
    quoted: Mask
    codes: Indices
    as_written: Callable[[], Cells] | None = None
    """Reads the fields again, if the reader has normalized their numbers."""

    @classmethod
    def of(cls, fields: list[tuple[str, bool]]) -> Cells:
        """Encode each row's string and whether it is quoted."""
        codes = {each: code for code, each in enumerate(dict.fromkeys(fields))}
        return cls(
            pa.array([value for value, _ in codes], pa.string()),
            np.array([quoted for _, quoted in codes], np.bool_),
            np.fromiter(map(codes.__getitem__, fields), np.int32, len(fields)),
        )

    def first(self, chosen: Indices) -> tuple[int, str]:
        """Return the first row that has one of the chosen values, and that value."""
        mask = np.zeros(len(self.values), np.bool_)
        mask[chosen] = True
        row = int(mask[self.codes].argmax())
        return row, self.values[int(self.codes[row])].as_py()


class RowBatch(NamedTuple):
    """Consecutive rows with their line numbers. Columns are `Cells`, or Arrow arrays once typed."""

    columns: dict[str, Any]
    lines: Indices


class Input(Protocol):
    """The rows of a load. Each batch passes through `observe`, `decide` and `convert`, driven by `load`."""

    def batches(self) -> Iterator[RowBatch]:
        """Yield all rows from the start."""

    def observe(self, batch: RowBatch) -> RowBatch:
        """Add a batch to type inference, and return it in the form that `convert` takes."""

    def decide(self) -> tuple[dict[str, DataType], bool]:
        """Return the types for the rows so far, and whether batches converted earlier are still correct."""

    def convert(self, batch: RowBatch) -> RowBatch:
        """Return an observed batch as Arrow arrays."""

    def report(self) -> None:
        """Add the final decisions to the findings."""


def as_numpy(array: Any) -> NDArray[Any]:
    """Convert an Arrow array without nulls."""
    return np.asarray(array.to_numpy(zero_copy_only=False))


def matches(strings: Any, pattern: str) -> Mask:
    """Return which strings match `pattern` completely."""
    return as_numpy(pc.match_substring_regex(strings, f"(?s)^(?:{pattern})$"))


def shown(value: str) -> str:
    """Quote a value for a message."""
    return repr(value if len(value) <= 60 else value[:59] + "…")


def plain_name(name: str) -> str:
    """Return the column name for an unquoted header field."""
    return "_".join(unicodedata.normalize("NFC", name).lower().split())


def find_name(name: str, known: Collection[str]) -> str | None:
    """Return the exact match, or else the only one that differs just in case and word separators."""
    if name in known:
        return name
    for ignored in (r"\s", r"[\s_-]"):
        wanted, *folded = (
            re.sub(ignored, "", unicodedata.normalize("NFKC", each).casefold()) for each in (name, *known)
        )
        if folded.count(wanted) == 1:
            return list(known)[folded.index(wanted)]
    return None


def unique_names(names: Iterable[str]) -> list[str]:
    """Number repeated names: ``a``, ``a_2``."""
    given = list(names)
    reserved = set(given)
    unique: dict[str, None] = {}
    for name in given:
        candidate, number = name, 1
        while candidate in unique or (number > 1 and candidate in reserved):
            number += 1
            candidate = f"{name}_{number}"
        unique[candidate] = None
    return list(unique)
