"""Detection of a table's delimiter, title lines and header from the first records of a CSV file or sheet.

The delimiter is the one that splits the most records into equally many fields. The header is the first
record, unless a later one names the table's columns or looks like a header below titles or comments. An
ambiguous delimiter, or a header that looks like data, is an error that names the option to use.
"""

import re
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import NamedTuple

from crescando.errors import FileError, counted
from crescando.files.base import (
    FORMULA,
    MARKERS,
    Findings,
    Options,
    find_name,
    plain_name,
    shown,
    unique_names,
)
from crescando.files.source import count_lines
from crescando.schema import COLUMNS_MAX

SAMPLE_RECORDS = 200
STRAY_QUOTE = "spans lines that look like rows; if quotes are ordinary characters, specify --quote ''"

_PADDED_TITLES_MAX = 20
_LINE_ENDS = re.compile(rb"[\r\n]+")
_DELIMITERS = ",;\t|"
_VALUE = re.compile(r"(?i)[-+−]?[.,]?\d(?:[-+\d.,/: \xa0]|[TE](?=[-+\d]))*Z?|true|false")
"""A field that looks like a number, date or Boolean, and so not like a column name."""


class CsvRecord(NamedTuple):
    """The fields of a record, with its byte range."""

    fields: list[str]
    quoted: list[bool]
    start: int
    stop: int

    @property
    def filled(self) -> list[str]:
        """The non-empty fields."""
        return [field.strip() for field in self.fields if field.strip()]

    def fits(self, width: int) -> bool:
        """Whether it has `width` fields, apart from empty ones at the end."""
        return len(self.fields) >= width and not "".join(self.fields[width:]).strip()


@dataclass(frozen=True, slots=True)
class FileLayout:
    """The structure of a table.

    `start` is the byte offset of its first row. In a sheet it is the row number, and there is no delimiter.
    `header` has the fields of the header as written, if there is one.
    """

    delimiter: str
    names: list[str]
    unnamed: frozenset[str]
    start: int
    quotes_all: bool
    header: list[str]


def quoted_field(quote: str) -> str:
    """Return a pattern for an opening quote and, as a group, everything up to the closing one."""
    mark = re.escape(quote)
    return f"{mark}([^{mark}]*(?:{mark}{mark}[^{mark}]*)*)"


def records(data: bytes, start: int, delimiter: str, quote: str) -> Iterator[CsvRecord]:
    """Yield the non-empty records. Misplaced quotes are tolerated, because the delimiter is a guess."""
    stop, pad = re.escape(delimiter), " *" * (delimiter != " ")
    quoted = f"{pad}{quoted_field(quote)}{re.escape(quote)}{pad}" if quote else "((?!))"
    pattern = re.compile(rf"(?:{quoted}|([^{stop}\r\n]*))(?:({stop})|\r\n?|\n|\Z)".encode())
    fields: list[str] = []
    flags: list[bool] = []
    at = start
    while at < len(data) or fields:
        if not fields and (blank := _LINE_ENDS.match(data, at)):
            start = at = blank.end()
        found = pattern.match(data, at)
        assert found is not None
        at = found.end()
        flags.append(found[1] is not None)
        fields.append(found[1].decode().replace(2 * quote, quote) if flags[-1] else found[2].decode())
        if not found[3]:
            if any(map(str.strip, fields)):
                yield CsvRecord(fields, flags, start, at)
            fields, flags, start = [], [], at


def detect(
    data: bytes, default: str, known: Collection[str], options: Options, findings: Findings
) -> FileLayout:
    """Return the layout of a file that begins with `data`. `known` are an existing table's columns."""
    start, delimiter = 0, options.delimiter
    if hint := re.match(rb'(?i)"?sep=([\t -~])"?[,;\t]*(\r\n?|\n)', data):
        start, delimiter = hint.end(), delimiter or hint[1].decode()
    for line_end in islice(re.finditer(rb"\r\n?|\n|\Z", data), options.skip or 0):
        start = line_end.end()
    samples = {
        each: list(islice(records(data, start, each, options.quote), SAMPLE_RECORDS))
        for each in delimiter or _DELIMITERS
    }
    delimiter = delimiter or _delimiter(samples, default)
    sample = samples[delimiter]
    findings.notes["delimiter"] = f"delimiter: {delimiter!r}"
    index = _header_index(sample, known, options) if sample else 0
    is_binary = sample and re.search(rb"[\0-\x08]", data[: sample[index].stop])
    if is_binary and delimiter >= "\t" and options.header is None:
        raise FileError("this looks like a binary file; check the file, --format and --encoding")
    return find_header(sample, delimiter, lambda at: 1 + count_lines(data[:at]), known, options, findings)


def find_header(
    sample: list[CsvRecord],
    delimiter: str,
    line_at: Callable[[int], int],
    known: Collection[str],
    options: Options,
    findings: Findings,
) -> FileLayout:
    """Find the header among the first records. `line_at` returns the line number of a record's start."""
    if not sample:
        raise FileError("there is no header and no data" + "; check --skip" * bool(options.skip))
    index = _header_index(sample, known, options)
    first, body = sample[index], sample[index + 1 :]
    line, unit, joined = line_at(first.start), findings.unit, shown((delimiter or ",").join(first.fields))
    if len(first.fields) > COLUMNS_MAX:
        raise FileError(f"there are {len(first.fields):,} columns; the limit is {COLUMNS_MAX:,}", line)
    if options.header is None and not _is_known(first, known) and _is_data(first, body):
        raise FileError(
            f"{joined} looks like data, not column names; specify --no-header or --header",
            line,
        )
    if index:
        findings.warnings["title"] = (
            f"skipped {counted(line - 1, unit)} above the header, from {shown(sample[0].filled[0])}; "
            "if that is wrong, specify --skip"
        )
    elif (
        options.skip is None
        and options.header is None
        and _is_comment(first)
        and body
        and not (_is_known(first, known) or _is_data(body[0], body[1:]))
    ):
        findings.warnings["title"] = (
            f"{unit} {line}: {joined} was read as the header; if it is a comment, specify --skip"
        )
    quotes_all = bool(body) and all(all(each.quoted) for each in (first, *body))
    if options.header is False:
        numbered = [f"column{n + 1}" for n in range(len(first.fields))]
        names, start = list(options.names or known or numbered), first.start
    else:
        findings.notes["header"] = f"header: {unit} {line}"
        names, start = list(options.names) or _names(first, quotes_all, known, options, findings), first.stop
        if delimiter and any(delimiter in x and re.search(r"[\r\n]", x) for x in first.fields):
            findings.warnings["header"] = f"line {line}: a quoted name {STRAY_QUOTE}"
        if (delimiter and not options.names) and any(
            field.startswith(options.quote or "\0") and not quoted
            for field, quoted in zip(first.fields, first.quoted, strict=True)
        ):
            raise FileError("a quote in the header is not closed; repair it, or specify --quote ''", line)
    # Some writers end only the header, or only the rows, with a delimiter.
    width = len(body[0].fields) if body else len(names)
    if not any(names[width:]) and all(
        len(x.fields) == width and x.fits(min(width, len(names))) for x in body
    ):
        names = (names + [""] * width)[:width]
    unique = unique_names(name or f"column{n + 1}" for n, name in enumerate(names))
    for name, new in zip(names, unique, strict=True):
        if name and name != new:
            findings.warnings["name", new] = f"the repeated column name {name!r} became {new!r}"
    unnamed = frozenset(new for name, new in zip(names, unique, strict=True) if not name)
    return FileLayout(
        delimiter, unique, unnamed, start, quotes_all, [] if options.header is False else first.fields
    )


def _names(
    header: CsvRecord, quotes_all: bool, known: Collection[str], options: Options, findings: Findings
) -> list[str]:
    names = []
    for name, quoted in zip(header.fields, header.quoted, strict=True):
        if quoted and not options.raw and re.match("'" + FORMULA, name):
            change = f"removed the apostrophe that escapes the column name {shown(name)}; --raw keeps it"
            findings.warnings["escaped name", name] = change
            name = name[1:]
        is_exact = options.raw or name in known or (quoted and not quotes_all)
        names.append(name if is_exact else plain_name(name))
    return names


def _width(sample: list[CsvRecord]) -> int:
    """Return the number of fields in the table, or 1 if the delimiter occurs only incidentally."""
    widths = [len(record.fields) for record in sample]
    width, count = (Counter(each for each in widths if each > 1).most_common(1) or [(1, 0)])[0]
    is_table = 2 * count >= len(widths) or widths[0] > 1 or widths[-2:] == [width, width]
    return width if is_table else 1


def _delimiter(samples: dict[str, list[CsvRecord]], default: str) -> str:
    """Choose by the share of equally wide records, then by quoted fields; `default` if none fits."""
    scores = {}
    for delimiter, sample in samples.items():
        if (width := _width(sample)) > 1:
            rows = [record for record in sample if len(record.fields) == width]
            scores[delimiter] = len(rows) / len(sample), sum(sum(record.quoted) for record in rows)
    best = [delimiter for delimiter, score in scores.items() if score == max(scores.values())]
    if not best or (default == "\t" and ("\t" in scores or len(samples[best[0]][0].fields) == 1)):
        return default
    if "," in best and (others := [each for each in scores if each != ","]):
        # Decimal commas can split every row evenly too.
        other = max(others, key=scores.__getitem__)
        rows = [record for record in samples[other] if len(record.fields) > 1][1:]
        fields = [field.strip() for record in rows for field in record.fields if "," in field]
        if fields and all(map(_VALUE.fullmatch, fields)):
            return other
    if len(best) > 1:
        raise FileError(f"the delimiter could be {best[0]!r} or {best[1]!r}; specify --delimiter")
    return best[0]


def _header_index(sample: list[CsvRecord], known: Collection[str], options: Options) -> int:
    return _first_record(sample, known) if options.skip is None and options.header is not False else 0


def _first_record(sample: list[CsvRecord], known: Collection[str]) -> int:
    """Return the index of the header. Records above it are skipped only on evidence."""
    if _is_known(sample[0], known):
        return 0
    if (width := _width(sample)) == 1:
        return _below_comments(sample, known)
    if width > 2 and all(each.fits(width - 1) for each in sample if len(each.fields) == width):
        width -= 1  # The header may lack the delimiter that ends every row.
    chosen = 0
    for index, record in enumerate(sample[1:], 1):
        above, body = sample[:index], sample[index + 1 :]
        if not record.fits(width):
            continue
        wide_above = [each for each in above if len(each.fields) >= width]
        if len(wide_above) > _PADDED_TITLES_MAX:
            break
        is_fuller = all(len(each.filled) < len(record.filled) for each in wide_above)
        are_comments = all(each.fields[0].startswith("#") for each in above)
        is_apart = above[-1].stop < record.start or are_comments
        is_titled = all(len(each.filled) == 1 for each in wide_above) and (
            is_apart or (bool(wide_above) and len(record.filled) > 2)
        )
        if _is_data(record, body):
            if len(record.filled) == width:
                break
        elif _is_known(record, known):
            return index
        elif _names_values(record, body):
            return index if is_fuller or are_comments or (is_apart and index == 1) else chosen
        elif is_fuller and is_titled and len(record.filled) > 1:
            chosen = index
    return chosen


def _is_comment(record: CsvRecord) -> bool:
    return record.fields[0].startswith("#") and not record.quoted[0]


def _below_comments(sample: list[CsvRecord], known: Collection[str]) -> int:
    """Return the index of the header of a single column, where field counts give no evidence."""
    index = next((n for n, record in enumerate(sample) if not _is_comment(record)), 0)
    record, body = sample[index], sample[index + 1 :]
    if not index or _is_data(record, body):
        return 0
    # "#tag" can be a name or a value.
    is_prose = re.match(r"#+\s", sample[0].fields[0])
    return index if is_prose or _is_known(record, known) or _names_values(record, body) else 0


def _is_known(record: CsvRecord, known: Collection[str]) -> bool:
    """Return whether all fields name columns of the existing table, and more than half of them."""
    return len(record.filled) > len(known) / 2 and all(find_name(name, known) for name in record.filled)


def _typed_columns(record: CsvRecord, body: list[CsvRecord]) -> Iterator[str]:
    """Yield the record's fields in the columns where `body` has only numbers, dates or Booleans."""
    for index, field in enumerate(record.fields):
        below = {each.fields[index].strip() for each in body[:20] if index < len(each.fields)}
        if (below := below - {"", *MARKERS}) and all(map(_VALUE.fullmatch, below)):
            yield field.strip()


def _names_values(record: CsvRecord, body: list[CsvRecord]) -> bool:
    """Return whether a record has names above the columns of numbers, dates or Booleans."""
    fields = set(_typed_columns(record, body)) - {"", *MARKERS}
    return bool(fields) and not any(map(_VALUE.fullmatch, fields))


def _is_data(record: CsvRecord, body: list[CsvRecord]) -> bool:
    """Return whether a record looks like values, not names. Distinct years can be names."""
    if record.quoted != (body[0].quoted if body else []) and any(record.quoted):
        # A name that looks like a value is quoted to mark it as a string.
        fields = [x for x, quoted in zip(record.fields, record.quoted, strict=True) if not quoted or "," in x]
    else:
        fields = record.fields
    values = [field.strip() for field in fields if _VALUE.fullmatch(field.strip())]
    typed = set(_typed_columns(record, body)) - {""}
    if any(field not in MARKERS and not _VALUE.fullmatch(field) for field in typed):
        return False
    years = [int(value) for value in values if re.fullmatch(r"(19|20)\d\d", value)]
    below = [field for each in body[:1] for field in each.filled if re.fullmatch(r"(19|20)\d\d", field)]
    are_years = 1 < len(set(years)) == len(values) and bool(body) and not below
    return bool(values or typed & set(MARKERS)) and not are_years
