"""Classification of one column's fields in a batch, and their conversion under a `ColumnRule`.

`inference` collects the classifications and decides the rules. A *form* is a named syntax, such as those in
`numbers.FORMS`; a *marker* is a string that may stand for NULL.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from functools import partial
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from crescando.client.data.arrow_strings import is_parsed
from crescando.errors import FileError
from crescando.files import dates, numbers
from crescando.files.base import FORMULA, SPACES, Cells, Indices, as_numpy, matches, shown
from crescando.files.columns import first_failure
from crescando.files.jsonlines import array_literals
from crescando.schema import DataType

_TRUE, _FALSE = "(?i:true|t|yes|y|on|1)", "(?i:false|f|no|n|off|0)"
_HEX = r"\\x(?:[0-9a-fA-F]{2})*"
_OTHER_FORMS = {
    "bool": "(?i:true|false)",
    "bytes": _HEX,
    "short year": r"(?:\d\d?/\d\d?/|\d\d[-.]\d\d[-.]|\d\d?[- ][A-Za-z]{3}[- ])\d\d(?: .*)?",
    "decorated": r"[-(]?[$€£¥] ?-?\d[\d.,]*\)?|\(\d[\d.,]*\)|-?\d[\d.,]*(?:[ \xa0]?[-%$€£¥]| [a-z]{1,3})",
}
_DAY = 86_400_000_000


@dataclass(slots=True)
class ColumnRule:
    """How a column is parsed.

    `mark` is the decimal separator, and `order` is ``dmy`` or ``mdy``. They and `nulls` are set only once a
    value depends on them.
    """

    type: DataType
    mark: str = ""
    order: str = ""
    nulls: dict[tuple[str, bool], bool] = field(default_factory=dict)
    """For a string column, whether each marker, quoted or not, is NULL."""

    def extends(self, earlier: ColumnRule) -> bool:
        """Whether rows read under an earlier rule are still correct."""
        return (
            self.type is earlier.type
            and earlier.mark in ("", self.mark)
            and earlier.order in ("", self.order)
            and earlier.nulls.items() <= self.nulls.items()
        )


class Fields:
    """The distinct fields of a column. `markers`, `present` (non-markers) and `forms` index into them."""

    def __init__(self, name: str, cells: Cells, lines: Indices, markers: Sequence[str]) -> None:
        self.name, self.cells, self._lines = name, cells, lines
        self.trimmed = pc.utf8_trim(cells.values, SPACES)
        absent = as_numpy(pc.is_in(self.trimmed, pa.array(["", *markers], pa.string())))
        self.present = np.flatnonzero(~absent)
        self.markers: dict[tuple[str, bool], list[int]] = {}
        for index in np.flatnonzero(absent).tolist():
            key = self.trimmed[index].as_py(), bool(cells.quoted[index])
            self.markers.setdefault(key, []).append(index)
        self.forms: dict[str, Indices] = {}
        self._micros = np.zeros((2, 0), np.int64)  # Each value as a time: day first, and month first.
        self._date_format = ""

    def as_written(self) -> Fields:
        """Return the fields with their numbers spelled as in the file."""
        read = self.cells.as_written
        return Fields(self.name, read(), self._lines, [x for x, _ in self.markers]) if read else self

    def example(self, indices: Any) -> tuple[int, str]:
        """Return the first line that has one of these values, and the value."""
        row, value = self.cells.first(indices)
        return int(self._lines[row]), value

    def classify(self, declared: DataType | None, date_format: str | None) -> None:
        """Assign every present value to a form, or to ``other``."""
        rest, self._date_format = self.present, date_format or ""
        if not date_format and (declared is None or declared.is_numeric):
            rest = self._match({name: form.pattern for name, form in numbers.FORMS.items()}, rest)
        if len(rest) and (declared in (None, DataType.DATE) or (declared and declared.is_timestamp)):
            others = self._match_dates(rest, date_format)
            if len(others) and not date_format:
                others = self._match({"nanoseconds": dates.NANOSECONDS}, others)
                if "nanoseconds" in self.forms:
                    # These values may have made recognition stop early.
                    others = self._match_dates(np.setdiff1d(rest, self.forms["nanoseconds"]), None)
            rest = others
        if declared is DataType.BOOL:
            rest = self._match({"bool": f"{_TRUE}|{_FALSE}"}, rest)
        elif declared is DataType.BYTES:
            rest = self._match({"bytes": _HEX}, rest)
        elif declared is None and not date_format:
            rest = self._match(_OTHER_FORMS, rest)
        if len(rest):
            self.forms["other"] = rest

    def _match_dates(self, rest: Indices, date_format: str | None) -> Indices:
        self._micros = np.zeros((2, len(self.trimmed)), np.int64)
        found, self._micros[:, rest] = dates.recognize(self.trimmed.take(rest), date_format)
        self.forms |= {name: rest[indices] for name, indices in found.items()}
        return np.delete(rest, np.concatenate([rest[:0], *found.values()]))

    def _match(self, patterns: dict[str, str], rest: Indices) -> Indices:
        strings = self.trimmed if len(rest) == len(self.trimmed) else self.trimmed.take(rest)
        for name, pattern in patterns.items():
            if len(rest) and (found := matches(strings, pattern)).any():
                self.forms[name], rest, strings = rest[found], rest[~found], strings.filter(~found)
        return rest

    def strings(self, rule: ColumnRule, *, verbatim: bool) -> tuple[Any, dict[str, Indices]]:
        """Return the column as strings, and the values that were changed."""
        values, quoted, codes, _ = self.cells
        changed = {}
        if not verbatim:
            changed["spaces"] = np.flatnonzero(~quoted & as_numpy(pc.not_equal(values, self.trimmed)))
            if len(changed["spaces"]):
                values = pc.if_else(quoted, values, self.trimmed)
            if quoted.any() and (escaped := quoted & matches(values, f"'{FORMULA}.*")).any():
                changed["apostrophes"] = np.flatnonzero(escaped)
                values = pc.if_else(escaped, pc.utf8_replace_slice(values, 0, 1, ""), values)
        null = np.zeros(len(values), np.bool_)
        for key, indices in self.markers.items():
            null[indices] = [rule.nulls[key] and values[index].as_py() == key[0] for index in indices]
        return values.take(pa.array(codes, mask=null[codes] if null.any() else None)), changed

    def typed(self, rule: ColumnRule, timezone: str | None) -> Any:
        """Return the column in a type other than string. All markers are NULL.

        The values of a type that `is_parsed` stay strings, which staging converts.
        """
        kind, strings = rule.type, self.trimmed.take(self.present)
        if not len(strings):
            return pa.nulls(len(self._lines))
        is_date = kind is DataType.DATE or kind.is_timestamp
        fix = "specify --date-format" if is_date else "specify --null if it stands for NULL"
        if self._date_format:
            fix = "check --date-format" + ", in which %Z matches only UTC" * ("%Z" in self._date_format)
        if kind.is_numeric or not is_parsed(kind):
            self._reject("other", f"is not a valid {kind.value}; correct it, or {fix}")
        self._reject("nanoseconds", f"{dates.TOO_PRECISE}; round it, or use a string column")
        if kind.is_numeric:
            for name in self.forms:
                if numbers.FORMS[name].mark not in ("", rule.mark):
                    self._reject(name, f"does not use the decimal separator {rule.mark!r}; check --decimal")
            if set(self.forms) != {"1"}:
                strings = numbers.plain(strings, rule.mark)
            values = strings if kind.is_wide_decimal else self._numbers(strings, rule)
        elif kind.descriptor.element:
            problem = f"is not a valid {kind.value}; write a flat list, such as [1, 2] or {{1,2}}"
            values = self._apply(array_literals, strings, self.present, problem)
            if kind.descriptor.element.is_integer:  # pandas writes integers as floats if one is missing.
                values = pc.replace_substring_regex(values, r"(\d)\.0+([,}])", r"\1\2")
        elif is_parsed(kind):
            values = pc.replace_substring(strings, "\xa0", " ")
        elif is_date:
            values = self._temporal(rule, timezone)
        elif kind is DataType.BOOL:
            values = pa.array(matches(strings, _TRUE))
        else:
            values = pa.array([bytes.fromhex(each[2:]) for each in strings.to_pylist()], pa.binary())
        if self.markers:
            indices = np.full(len(self.trimmed), -1)
            indices[self.present] = np.arange(len(values))
            values = values.take(pa.array(indices, mask=indices < 0))
        return pc.take(values, self.cells.codes, boundscheck=False)

    def _numbers(self, strings: Any, rule: ColumnRule) -> Any:
        convert = partial(numbers.convert, kind=rule.type)
        try:
            return convert(strings)
        except ValueError:
            first = first_failure(convert, strings)
        index, number = self.present[first], Decimal(strings[first].as_py())
        problem = f"does not fit {rule.type.value}; correct it, or use a wider column type"
        if rule.type.is_integer and number.is_finite() and number != number.to_integral_value():
            problem = f"has a fraction and does not fit {rule.type.value}; use a float or decimal column"
            if any(index in self.forms.get(name, ()) for name in numbers.AMBIGUOUS):
                other = "," if rule.mark == "." else "."
                problem += f", or specify --decimal {other!r} if {rule.mark!r} separates thousands"
        raise self._error(index, problem)

    def _temporal(self, rule: ColumnRule, timezone: str | None) -> Any:
        opposite = "dmy" if rule.order == "mdy" else "mdy"
        self._reject(opposite, f"is not a date in the order {rule.order}; correct it, or check --date-order")
        micros = self._micros[int(rule.order == "mdy")].copy()
        if rule.type is DataType.TIMESTAMP:
            for form in self.forms.keys() & {"date", "naive"}:
                if timezone is None:
                    self._reject(form, "has no UTC offset; specify --timezone, such as UTC or Europe/Paris")
                local = self.forms[form]
                problem = f"is skipped or repeated by a clock change in {timezone}; add its UTC offset"
                micros[local] = self._apply(
                    partial(dates.localize, zone=timezone), micros[local], local, problem
                )
            return pa.array(micros[self.present], pa.timestamp("us", "UTC"))
        self._reject("zoned", f"has a UTC offset, which {rule.type.value} cannot store; remove the offset")
        if rule.type is DataType.TIMESTAMP_NTZ:
            return pa.array(micros[self.present], pa.timestamp("us"))
        if len(timed := np.flatnonzero(micros % _DAY)):
            raise self._error(timed, "has a time of day, which a date cannot store; remove the time")
        return pa.array((micros[self.present] // _DAY).astype(np.int32), pa.date32())

    def _apply(self, convert: Callable[[Any], Any], values: Any, indices: Indices, problem: str) -> Any:
        try:
            return convert(values)
        except ValueError:
            raise self._error(indices[first_failure(convert, values)], problem) from None

    def _reject(self, form: str, problem: str) -> None:
        if form in self.forms:
            raise self._error(self.forms[form], problem)

    def _error(self, indices: Indices, problem: str) -> FileError:
        line, value = self.example(indices)
        return FileError(f"{shown(value)} {problem}", line, self.name)
