"""Type inference for formats that store values as strings.

Every value contributes to its column's profile, and a `ColumnRule` is derived from each profile after each
batch. The final rules therefore depend on the whole file and not on a sample. `fields` classifies values into
forms, most of which are named by example, as in `numbers.FORMS`.

A column is typed only if all its values belong to one *family*, such as numbers or dates, and do not look
like codes; otherwise it is a string column. An ambiguous decimal separator or date order is an error.
"""

import re
import shlex
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from crescando.errors import FileError
from crescando.files import dates, numbers
from crescando.files.base import MARKERS, NULL, SPACES, Findings, Indices, Options, RowBatch, matches, shown
from crescando.files.columns import Columns, first_failure
from crescando.files.declared import DeclaredStrings
from crescando.files.fields import ColumnRule, Fields
from crescando.files.layout import FileLayout
from crescando.schema import DIGITS_MAX, DataType
from crescando.sql.column_input import UUID

_FAMILIES = (
    dict.fromkeys(numbers.FORMS, "number")
    | dict.fromkeys(dates.KINDS, "date")
    | {"bool": "Boolean", "bytes": "hexadecimal string"}
    | dict.fromkeys(("other", "short year", "decorated", "nanoseconds"), "")
)
_DOTTED, _LISTED = ("1.5", "1.234"), ("1,5", "1,234", "1,234,567")
_GROUPED = ("1.234.567", "10.100.100.100")
_NUMERAL = r".*(?:[.,]0\d|,.*\.|\..*,).*"
"""A number that is unlikely to be a list or a version: 1.05, 1,000 or 1,234.5."""
_ORDERS = {"dmy": "day", "mdy": "month"}
_CHANGES = {"spaces": "spaces around unquoted strings", "apostrophes": "apostrophes that escape formulas"}


def _as_string(name: str) -> str:
    return f"--type {shlex.quote(f'{name}=string')}"


class _Profile:
    """Evidence for a column's type. `facts` maps each form or property to its first line and value."""

    def __init__(self, name: str, declared: DataType | None, date_format: str | None) -> None:
        self.name, self.declared, self.date_format = name, declared, date_format
        self.facts: dict[str, tuple[int, str]] = {}
        self.markers: dict[tuple[str, bool], int] = {}  # The first line of each (NULL marker, is quoted).
        self.families: Counter[str] = Counter()
        self.whole = self.scale = 0  # The most digits before and after the decimal separator.
        self.fractions: set[int] = set()
        """The lengths of the fractions, for as long as the values may be versions."""

    def observe(self, fields: Fields) -> None:
        for key in fields.markers.keys() - self.markers.keys():
            self.markers[key] = fields.example(fields.markers[key])[0]
        present = fields.present
        quoted = fields.cells.quoted[present]
        self._add("unquoted", fields, present[~quoted])
        self._add("quoted", fields, present[quoted])
        if self.declared is not DataType.STRING and (self.is_declared or "other" not in self.facts):
            fields.classify(self.declared, self.date_format)
        for name, indices in fields.forms.items():
            self._add(name, fields, indices)
            if name in _FAMILIES:
                self.families[_FAMILIES[name]] += len(indices)
            if name in numbers.FORMS:
                self._measure(fields, name, indices)
            if name in numbers.AMBIGUOUS:
                self._add("quoted ambiguous", fields, indices[fields.cells.quoted[indices]])
            if name in _DOTTED:
                self._add("unquoted fraction", fields, indices[~fields.cells.quoted[indices]])
        if "zoned" in fields.forms and "offset" not in self.facts and not self.is_declared:
            zoned = fields.forms["zoned"]
            for fact, found in dates.offset_shapes(fields.trimmed.take(zoned)).items():
                self._add(fact, fields, zoned[found])
        if "code" not in self.facts and (self.declared is DataType.STRING or "other" in self.facts):
            self._add("code", fields, present[matches(fields.trimmed, "[A-Z]{2}")[present]])

    @property
    def is_declared(self) -> bool:
        return bool(self.declared or self.date_format)

    def _measure(self, fields: Fields, name: str, indices: Indices) -> None:
        form, strings = numbers.FORMS[name], fields.trimmed.take(indices)
        if name != "1":
            strings = numbers.plain(strings, form.mark or numbers.AMBIGUOUS.get(name, "."))
        whole, scale = numbers.digits(strings)
        self.whole, self.scale = max(self.whole, whole), max(self.scale, scale)
        if not form.is_whole and "exponent" not in self.facts:
            self._add("exponent", fields, indices[~matches(strings, r"[-\d.]*")])
        if not self.declared and "numeral" not in self.facts:
            self._observe_separators(fields, name, indices, scale)
        if "inexact" not in self.facts and (whole + scale > 15 or "exponent" in self.facts):
            self._add("inexact", fields, indices[numbers.inexact(strings)])
        if form.is_whole and whole > 18 and "huge" not in self.facts:
            try:
                strings.cast(pa.int64())
            except pa.ArrowInvalid:
                first = first_failure(lambda sample: sample.cast(pa.int64()), strings)
                self._add("huge", fields, indices[first : first + 1])

    def _observe_separators(self, fields: Fields, name: str, indices: Indices, scale: int) -> None:
        """Collect evidence on whether the separators join integers, as in a list or a version."""
        if name in _DOTTED and scale == 1:
            self.fractions.add(1)
        elif name in _DOTTED or name in _LISTED:
            # In most numeric columns, the first few values settle it.
            for sample in (indices[:100], indices):
                strings = fields.trimmed.take(sample)
                self._add("numeral", fields, sample[matches(strings, _NUMERAL)])
                if "numeral" in self.facts:
                    return
            if name in _DOTTED:
                lengths = numbers.fraction_lengths(strings)
                self.fractions.update(np.unique(lengths).tolist())
                is_padded = matches(strings, ".*0")
                for length in np.unique(lengths[is_padded]).tolist():
                    self._add(f"padded to {length}", fields, indices[is_padded & (lengths == length)])

    def _add(self, fact: str, fields: Fields, indices: Indices) -> None:
        if len(indices) and fact not in self.facts:
            self.facts[fact] = fields.example(indices)

    def having(self, facts: Iterable[str]) -> list[str]:
        """Return those of `facts` that hold, in the order of their first lines."""
        return sorted((fact for fact in facts if fact in self.facts), key=self.facts.__getitem__)

    def message(self, fact: str, problem: str) -> FileError:
        """Return a message about the first value with a fact."""
        line, value = self.facts[fact]
        return FileError(f"{shown(value)} {problem}", line, self.name)

    def versions(self) -> list[str]:
        """Return the facts about trailing zeros that a number would lose, as in 1.10 beside 1.9."""
        if self.having(("numeral", "exponent")) or "," in self.marks():
            return []
        # A program that writes numbers pads all fractions to one length, or none.
        return self.having(f"padded to {length}" for length in sorted(self.fractions)[1:])

    def marks(self) -> dict[str, str]:
        """Return the decimal separators that the values prove, each with the first form that does."""
        marks: dict[str, str] = {}
        for name in self.having(numbers.FORMS):
            if mark := numbers.FORMS[name].mark:
                marks.setdefault(mark, name)
        return marks


class StringInput:
    """An `Input` that infers types from a reader's strings."""

    def __init__(
        self,
        batches: Callable[[], Iterator[RowBatch]],
        layout: FileLayout | None,
        columns: Columns,
        options: Options,
        findings: Findings,
    ) -> None:
        self._batches, self._columns, self._options, self._findings = batches, columns, options, findings
        self._names = layout.names if layout else []
        self._is_json = layout is None
        # Without a delimiter, the format itself distinguishes strings from numbers.
        self._layout = layout if layout and layout.delimiter else None
        self._delimiter = self._layout.delimiter if self._layout else ","
        self._profiles: dict[str, _Profile] = {}
        self._rules: dict[str, ColumnRule] = {}
        self._decided = Findings()  # The findings of the latest `decide`.
        self._quotes_all = False
        self._changed: dict[str, dict[str, tuple[int, str]]] = {}
        """For each of `_CHANGES`, the first line and value that it altered in each column."""
        if layout:
            self._add([name for name in layout.names if name not in layout.unnamed])

    def batches(self) -> Iterator[RowBatch]:
        """Yield all rows from the start."""
        return self._batches()

    def observe(self, batch: RowBatch) -> RowBatch:
        """Add a batch to the profiles, and return it in the form that `convert` takes."""
        markers = MARKERS if self._options.null is None else self._options.null
        found = {name: Fields(name, cells, batch.lines, markers) for name, cells in batch.columns.items()}
        new = [name for name in found if name not in self._columns.targets]
        if self._names:
            # A column with neither a name nor a value comes from a stray delimiter.
            new = [name for name in new if len(found[name].present)]
        try:
            self._add(new)
        except FileError as error:
            if error.column and len(found[error.column].present):
                error.line = found[error.column].example(found[error.column].present)[0]
            raise
        found = {name: fields for name, fields in found.items() if name in self._profiles}
        for name, fields in found.items():
            if (declared := self._profiles[name].declared) and declared.is_wide_decimal:
                found[name] = fields.as_written()  # Trailing zeros are part of the value.
            elif declared and (declared.descriptor.element or self._columns.form(name)):
                self._findings.notes.pop(("nested", name), None)
            self._profiles[name].observe(found[name])
        return RowBatch(found, batch.lines)

    def _add(self, names: list[str]) -> None:
        columns = self._columns
        for name in columns.add(names):
            date_format, declared = columns.option(name, self._options.date_formats), columns.declared(name)
            if date_format and declared and declared is not DataType.DATE and not declared.is_timestamp:
                raise FileError(f"the column is {declared.value}; omit its --date-format", column=name)
            self._profiles[name] = _Profile(name, declared, date_format)

    def decide(self) -> tuple[dict[str, DataType], bool]:
        """Return the types for the rows so far, and whether batches converted earlier are still correct.

        Raises FileError for an ambiguity, which later rows may resolve.
        """
        names = dict.fromkeys([*self._names, *self._profiles])
        profiles = [self._profiles[name] for name in names if name in self._profiles]
        self._decided = Findings(unit=self._findings.unit, files=self._findings.files)
        # Quotes mark strings only if the writer omits them somewhere.
        is_selective = not self._layout or any("unquoted" in each.facts for each in profiles)
        if self._layout and len(self._layout.header) == 1 and not self._layout.quotes_all:
            is_selective = True  # A single column of strings has no other field to show it than its name.
        families = {each: self._family(each, is_selective) for each in profiles}
        marks = {mark for each in profiles if families[each] == "number" for mark in each.marks()}
        dated = [each for each in profiles if families[each] == "date"]
        orders = {order: each for each in dated for order in each.having(("dmy", "mdy"))}
        rules = {each.name: self._rule(each, families[each], marks, orders) for each in profiles}
        typed = [each for each in profiles if rules[each.name].type is not DataType.STRING]
        self._quotes_all = (
            bool(self._layout and self._layout.quotes_all and typed)
            and not is_selective
            and all(quoted for each in profiles for _, quoted in each.markers)
        )
        proven = {key for each in typed for key in each.markers}
        nulls: dict[str, dict[str, None]] = {}
        for each in profiles:
            rule = rules[each.name]
            for key in sorted(each.markers):
                rule.nulls[key] = rule.type is not DataType.STRING or self._is_null(each, key, proven)
                if key[0] and rule.nulls[key]:
                    nulls.setdefault(key[0], {})[each.name] = None
        for marker, where in nulls.items():
            strings = [name for name in where if rules[name].type is DataType.STRING]
            fix = "see --null"
            if strings and marker != NULL and self._options.null is None:
                fix = f"{_as_string(strings[0])} keeps it in that column; see also --null"
            self._decided.notes["null", marker] = f"{marker} is NULL in: {', '.join(where)} ({fix})"
        earlier, self._rules = self._rules, rules
        types = {name: rule.type for name, rule in rules.items()}
        return types, all(rules[name].extends(rule) for name, rule in earlier.items())

    def convert(self, batch: RowBatch) -> RowBatch:
        """Convert an observed batch under the current rules."""
        arrays, errors = {}, []
        for name, fields in batch.columns.items():
            try:
                arrays[name] = self._declared(fields, self._convert(fields, self._rules[name]), batch.lines)
            except FileError as error:
                errors.append(error)
        if errors:
            raise min(errors, key=lambda error: error.line or 0)
        return RowBatch(arrays, batch.lines)

    def report(self) -> None:
        """Add the final decisions to the findings."""
        self._findings.notes |= self._decided.notes
        self._findings.warnings |= self._decided.warnings
        for change, columns in self._changed.items():
            line, value = min(columns.values())
            self._findings.warnings[change] = (
                f"removed {_CHANGES[change]} in {', '.join(map(repr, columns))}, "
                f"first from {shown(value)} on {self._findings.location(line)}; --raw keeps them"
            )

    def _declared(self, fields: Fields, array: Any, lines: Indices) -> Any:
        if array.type != pa.string():
            return array
        strings, form = (
            DeclaredStrings(fields.name, array, lines, self._findings),
            self._columns.form(fields.name),
        )
        if form is UUID:
            return pc.utf8_trim(array, SPACES)
        if form and form.is_json and self._is_json:
            return strings.as_documents(fields.cells.quoted[fields.cells.codes])
        return strings.for_type(self._rules[fields.name].type, self._options.timezone)

    def _convert(self, fields: Fields, rule: ColumnRule) -> Any:
        if rule.type is not DataType.STRING:
            return fields.typed(rule, self._options.timezone)
        array, changed = fields.as_written().strings(rule, verbatim=self._options.raw or not self._layout)
        if self._columns.form(fields.name) is UUID:
            return array  # Spaces are no part of the value.
        for change, indices in changed.items():
            if len(indices) and fields.name not in self._changed.setdefault(change, {}):
                self._changed[change][fields.name] = fields.example(indices)
        return array

    def _family(self, profile: _Profile, is_selective: bool) -> str:
        """Return the kind of value that the whole column holds, or "" for strings."""
        if declared := profile.declared:
            is_date = declared is DataType.DATE or declared.is_timestamp
            return "number" if declared.is_numeric else "date" if is_date else ""
        if profile.date_format:
            return "date"
        family = max(profile.families, key=lambda name: (profile.families[name], name), default="")
        if family in ("", "date") and "nanoseconds" in profile.facts and "other" not in profile.facts:
            self._fall_back(profile, "nanoseconds", dates.TOO_PRECISE, "round the values to get timestamps")
            return ""
        if not family:
            if "other" not in profile.facts and "short year" in profile.facts:
                self._fall_back(
                    profile, "short year", "has a two-digit year", "--date-format reads it as a date"
                )
            elif "other" not in profile.facts and "decorated" in profile.facts:
                self._fall_back(
                    profile, "decorated", "is not a plain number", "remove the symbols to get numbers"
                )
            return ""
        forms, is_decided = profile.having(_FAMILIES), self._options.decimal == ","
        if outliers := [name for name in forms if _FAMILIES[name] != family]:
            fix = "specify --null if it stands for NULL, or --type to enforce a type"
            self._fall_back(profile, outliers[0], f"is not a {family}", fix)
        elif codes := profile.having(numbers.CODES):
            self._note(profile, f"string, to preserve codes such as {shown(profile.facts[codes[0]][1])}")
        elif self._layout and family == "number" and all(numbers.FORMS[name].is_weak for name in forms):
            self._fall_back(profile, forms[0], "may be a code")
        elif self._layout and set(forms) == {"1", "1e5"}:
            self._fall_back(profile, "1e5", "may be a code")
        elif self._layout and self._delimiter != ";" and set(forms) <= set(_GROUPED) and not is_decided:
            self._fall_back(profile, forms[0], "may be a code", "--decimal ',' reads it as a number")
        elif self._layout and not self._options.decimal and (versions := profile.versions()):
            self._fall_back(profile, versions[0], "may be a version", "--decimal '.' reads it as a number")
        elif "time range" in profile.facts and not profile.having(("offset", "likely offset")):
            self._fall_back(profile, "time range", "may be a range of times instead of having a UTC offset")
        elif family != "date" and is_selective and self._is_quoted(profile, forms):
            if self._names and not self._layout:
                # In a spreadsheet, text cells look like numeric ones, so this deserves a warning.
                self._fall_back(profile, forms[0], "is in a text cell", "--type converts it")
            else:
                self._note(profile, "string, because its values are quoted (--type converts them)")
        else:
            return family
        return ""

    def _is_quoted(self, profile: _Profile, forms: list[str]) -> bool:
        if "unquoted" in profile.facts:
            return False
        return not self._layout or any(self._delimiter not in profile.facts[name][1] for name in forms)

    def _rule(
        self, profile: _Profile, family: str, marks: set[str], orders: dict[str, _Profile]
    ) -> ColumnRule:
        if family == "number":
            return self._number_rule(profile, marks)
        if family == "date":
            return self._date_rule(profile, orders)
        inferred = DataType.BOOL if family == "Boolean" else DataType.BYTES if family else DataType.STRING
        return ColumnRule(profile.declared or inferred)

    def _number_rule(self, profile: _Profile, file_marks: set[str]) -> ColumnRule:
        """Choose the separator and the first type that loses no digit: int64, float64, decimal, string."""
        marks, facts, kind = profile.marks(), profile.facts, profile.declared
        mark = (
            self._native_mark(profile) if not self._layout and "unquoted" in facts else self._options.decimal
        )
        if len(marks) > 1 and not kind and not mark:
            return self._fall_back(
                profile, list(marks.values())[1], "has another decimal separator than before"
            )
        ambiguous = profile.having(numbers.AMBIGUOUS)
        mark = (
            mark
            or next(iter(marks), "")
            or (self._guess(profile, ambiguous, file_marks) if ambiguous else "")
        )
        if mark == ",":
            self._note(profile, "decimal comma")
        is_whole = all(
            numbers.FORMS[name].is_whole or numbers.AMBIGUOUS.get(name, mark) != mark
            for name in profile.having(numbers.FORMS)
        )
        for name in ambiguous:
            if numbers.AMBIGUOUS[name] != mark:
                self._note(profile, f"{shown(facts[name][1])} has a thousands separator (see --decimal)")
        if kind:
            if kind.is_integer and not marks and not self._options.decimal and self._layout:
                for name in ambiguous:
                    if numbers.AMBIGUOUS[name] == mark:
                        other = "," if mark == "." else "."
                        problem = f"was read with the decimal separator {mark!r}, although the column is "
                        fix = f"if it separates thousands, specify --decimal {other!r}"
                        self._warn(profile.message(name, f"{problem}{kind.value}; {fix}"))
            if kind.is_float and "inexact" in facts:
                self._warn(profile.message("inexact", f"was rounded to {kind.value}"))
            return ColumnRule(kind, mark)
        if profile.whole == 5 and re.search(r"(?i)(?<![a-z])dat(e|um)$", profile.name):
            problem = "was loaded as a number; if it is a spreadsheet date, save it formatted as a date"
            self._warn(profile.message(profile.having(numbers.FORMS)[0], problem))
        if "huge" in facts and is_whole:
            return self._fall_back(profile, "huge", "does not fit int64")
        grouped = profile.having(_GROUPED)
        if grouped and is_whole and not self._options.decimal:
            fix = f"specify {_as_string(profile.name)} to keep strings, or --decimal ',' to confirm numbers"
            self._warn(profile.message(grouped[0], f"was read as an integer, but may be a code; {fix}"))
        if self._layout and not self._options.decimal and not profile.having(("numeral", "exponent")):
            self._check_lists(profile, mark)
        if is_whole or "inexact" not in facts:
            return ColumnRule(DataType.INT64 if is_whole else DataType.FLOAT64, mark)
        if "exponent" not in facts and profile.whole + profile.scale <= DIGITS_MAX:
            return ColumnRule(DataType.decimal(DIGITS_MAX, profile.scale), mark)
        return self._fall_back(profile, "inexact", "does not fit float64 exactly")

    def _native_mark(self, profile: _Profile) -> str:
        """Choose the decimal separator of a JSON or workbook column that has numbers, and perhaps strings.

        The format's own numbers always have a decimal point, which proves nothing about the strings.
        """
        facts, given = profile.facts, self._options.decimal
        mark = given if given and "quoted" in facts and "unquoted fraction" not in facts else "."
        if "quoted ambiguous" in facts and not given:
            problem = "is a string among numbers and was read with the decimal separator '.'"
            self._warn(
                profile.message("quoted ambiguous", f"{problem}; specify --decimal to confirm or change it")
            )
        elif "quoted ambiguous" in facts and given != mark:
            problem = f"is a string among fractional numbers, where --decimal {given!r} cannot apply"
            raise profile.message("quoted ambiguous", f"{problem}; store it as a number")
        return mark

    def _check_lists(self, profile: _Profile, mark: str) -> None:
        """Warn about numbers that may be lists."""
        fix = f"specify {_as_string(profile.name)} to keep strings, or --decimal {mark!r} to confirm numbers"
        listed = profile.having(_LISTED)
        # Decimal commas are the convention in files with semicolons.
        if listed and not profile.having(_DOTTED) and (mark, self._delimiter) != (",", ";"):
            role = "decimal" if mark == "," else "thousands"
            problem = f"was read as a number with a {role} comma, but may be a list"
            self._warn(profile.message(listed[0], f"{problem}; {fix}"))

    def _guess(self, profile: _Profile, forms: list[str], file_marks: set[str]) -> str:
        """Choose the decimal separator of a column that has only values such as 1.234 or 1,234."""
        used = {numbers.AMBIGUOUS[name] for name in forms}
        usual = "," if self._delimiter == ";" else "."
        if file_marks == {usual} or (len(used) == 1 and file_marks == used):
            return min(file_marks)
        if not file_marks and used == {usual} == {"."}:
            self._note(profile, f"{shown(profile.facts[forms[0]][1])} has a decimal point (see --decimal)")
            return "."
        raise profile.message(
            forms[0], "can have a decimal or a thousands separator; specify --decimal '.' or --decimal ','"
        )

    def _date_rule(self, profile: _Profile, file_orders: dict[str, _Profile]) -> ColumnRule:
        """Choose the date order and type. `file_orders` has a column for each order that the file proves."""
        kinds, orders = profile.having(dates.KINDS), profile.having(("dmy", "mdy"))
        order = self._options.date_order or next(iter(orders), "")
        if not order and "either" in profile.facts:
            raise profile.message(
                "either", "can be day first or month first; specify --date-order dmy or --date-order mdy"
            )
        if not order and "dotted" in profile.facts and "mdy" in file_orders:
            order = "dmy" if "dmy" in file_orders else "mdy"
            problem = f"was read {_ORDERS[order]} first, like column {file_orders[order].name!r}"
            self._warn(profile.message("dotted", f"{problem}; if that is wrong, specify --date-order"))
        elif orders == ["mdy"] and "dmy" in file_orders and not self._options.date_order:
            problem = f"is month first, but column {file_orders['dmy'].name!r} is day first"
            self._warn(profile.message("mdy", f"{problem}; check both, and specify --date-format"))
        if "time range" in profile.facts and "offset" not in profile.facts and not profile.declared:
            problem = f"was read with a UTC offset; if it is a range, specify {_as_string(profile.name)}"
            self._warn(profile.message("time range", problem))
        if doubt := dates.format_doubt(profile.date_format or "", self._options.timezone):
            self._warn(FileError(f"--date-format {doubt}", column=profile.name))
        if profile.having(("dmy", "mdy", "either", "dotted")):
            order = order or "dmy"
            self._note(profile, f"dates are {_ORDERS[order]} first (see --date-order)")
        if profile.declared:
            return ColumnRule(profile.declared, order=order)
        if "zoned" in kinds or ("naive" in kinds and self._options.timezone):
            return ColumnRule(DataType.TIMESTAMP, order=order)
        return ColumnRule(DataType.TIMESTAMP_NTZ if "naive" in kinds else DataType.DATE, order=order)

    def _is_null(self, profile: _Profile, key: tuple[str, bool], proven: set[tuple[str, bool]]) -> bool:
        """Return whether a marker is NULL in a string column. `proven` ones occur in typed columns too."""
        marker, quoted = key
        form = self._columns.form(profile.name)
        if form is UUID or (form and form.is_json and not self._is_json and marker != "null"):
            return True  # The marker is not a value of the type.
        if quoted and not self._quotes_all:
            return not self._layout and marker in (self._options.null or ())
        if marker in ("", NULL) or self._options.null is not None:
            return True
        given = self._columns.option(profile.name, self._options.types)
        if given or self._columns.is_required(profile.name):
            return False
        if not quoted and "quoted" in profile.facts and "unquoted" not in profile.facts:
            return True
        is_code = marker == "NA" and "code" in profile.facts
        if not is_code and (key in proven or (profile.families and "other" not in profile.facts)):
            return True
        loaded = "JSON null" if form and form.is_json and marker == "null" else "a string"
        problem = f"{marker!r} was loaded as {loaded}; if it stands for NULL, specify --null {marker!r}"
        self._warn(FileError(problem, profile.markers[key], profile.name))
        return False

    def _fall_back(
        self, profile: _Profile, fact: str, problem: str, fix: str = "--type overrides this"
    ) -> ColumnRule:
        self._warn(profile.message(fact, f"{problem}, so the column is string; {fix}"))
        return ColumnRule(DataType.STRING)

    def _warn(self, message: FileError) -> None:
        self._decided.warn(message)

    def _note(self, profile: _Profile, note: str) -> None:
        self._decided.notes[profile.name, note] = f"column {profile.name!r}: {note}"
