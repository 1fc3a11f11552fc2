"""The functions of regular expressions. Positions count characters from 1.

Each has a read-only twin, ``collated_NAME``, which takes a collation after the pattern.
"""

import re
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import numpy as np

from crescando.catalog.datatypes.array_literals import join_array
from crescando.catalog.datatypes.arrays import array_type
from crescando.catalog.datatypes.registry import DataError
from crescando.compute.columns.string_heap import StringArray
from crescando.compute.expressions.joining import joined, strings_of, value_of
from crescando.compute.expressions.slices import Slices
from crescando.compute.expressions.values import Value, distinct_codes
from crescando.compute.functions.array_packing import packed
from crescando.compute.functions.registry import (
    FUNCTIONS,
    Function,
    Signature,
    define,
    operators_of,
    register,
)
from crescando.compute.functions.vectors import Computed, constant_of
from crescando.compute.regex import columns
from crescando.compute.statement.functions import STRING_LENGTH_MAX
from crescando.schema import DataType

if TYPE_CHECKING:
    from crescando.compute.regex.program import CompiledPattern, Span

_define = partial(define, "regexes")

_SHORT = 1_000
"""Strings, patterns and replacements of this size cannot reach any limit."""

_MATCHES_LENGTH_MAX = 8 * STRING_LENGTH_MAX


def _check(name: str, value: int, low: int, high: int = (1 << 63) - 1) -> None:
    if not low <= value <= high:
        raise DataError("22023", f'invalid value for parameter "{name}": {value}')


class _Search:
    """The matches in one string from the position `start`: only the `n`-th, or all if `n` is 0."""

    def __init__(
        self, string: str, pattern: str, flags: str, collation: str, start: int = 1, n: int = 0
    ) -> None:
        from crescando.compute.regex.program import compiled

        _check("start", start, 1)
        self.program: CompiledPattern = compiled(pattern, flags, collation)
        self.program.check(string)
        self.data, self._n = self.program.encode(string), n
        self._offset = len(self.program.encode(string[: start - 1])) + (start - 1 > len(string))

    def __iter__(self) -> Iterator[Span]:
        for n, span in enumerate(self.program.spans(self.data, self._offset), 1):
            if self._n in (0, n):
                yield span
            if self._n == n:
                return

    def part(self, start: int, end: int | None) -> str:
        return self.program.decode(self.data[start:end])

    def captured(self, span: Span) -> list[str | None]:
        """Return the groups of a match, or the whole match if the pattern has none."""
        spans = self.program.groups(self.data, span)
        return [None if each[0] < 0 else self.part(*each) for each in spans[1:] or spans]

    def group(self, number: int) -> Span | None:
        """Return a group of the `n`-th match. Without groups, the whole match also counts as the first."""
        _check("n", self._n, 1)
        _check("subexpr", number, 0)
        for span in self:
            spans = self.program.groups(self.data, span) if number and self.program.n_groups else [span] * 2
            if number < len(spans) and spans[number][0] >= 0:
                return spans[number]
        return None


def _like_columns(
    string: Value, pattern: Value, flags: Value | None = None, *, collation: str = ""
) -> Computed | None:
    from crescando.compute.regex.program import compiled

    strings, n_rows = string.get_dictionary(), len(string.data)
    if n_rows < columns.ROWS_MIN or (flags and (flags.data != flags.data[0]).any()):
        return None
    options = flags.get_dictionary().decode(flags.data[:1]) if flags else [""]
    order = pattern.broadcast(n_rows).data.argsort(kind="stable")
    codes, counts = np.unique(pattern.data, return_counts=True)
    found = np.zeros(n_rows, np.bool_)
    longest = strings.slices(string.data)[2].max()
    parts = np.split(order, counts.cumsum()[:-1])
    for source, rows in zip(pattern.get_dictionary().decode(codes), parts, strict=True):
        try:
            program = compiled(source, options[0], collation)
        except DataError:
            return None
        if longest > program.bytes_max:
            return None
        used, index = distinct_codes(string.data[rows], len(strings))
        found[rows] = columns.matching(program, strings, used)[index]
    return found, None


@_define("regexp_like", "regexp_like: text text text? -> bool", vector=_like_columns)
def _like(string: str, pattern: str, flags: str = "", *, collation: str = "") -> bool:
    """Whether the string contains a match; also written `~`, or `~*` to ignore case."""
    return any(_Search(string, pattern, flags, collation))


def _on_matches(
    compute: Callable[[CompiledPattern, StringArray], Value | None],
    string: Value,
    pattern: Value,
    *others: Value,
    collation: str = "",
) -> Computed | None:
    """Compute a function of the matches of a constant pattern, if it has no further arguments."""
    from crescando.compute.regex.program import compiled

    if others or len(string.data) < columns.ROWS_MIN or (source := constant_of(pattern)) is None:
        return None
    try:
        program = compiled(source, "", collation)
    except DataError:
        return None
    if not (program.is_unambiguous and program.has_ordered_groups):
        return None
    strings, index = strings_of(string)
    if strings.lengths.max() > min(program.bytes_max, _SHORT * _SHORT // (program.n_groups + 1)):
        return None
    return None if (found := compute(program, strings)) is None else found.take(index)


def _on_first_matches(build: Callable[[list[Slices]], Value]) -> Callable[..., Computed | None]:
    return partial(_on_matches, lambda program, strings: build(columns.first_matches(program, strings)))


def _can_repeat(program: CompiledPattern, strings: StringArray) -> bool:
    return columns.can_repeat(program) and max(int(strings.lengths.max()), program.size) <= _SHORT


def _counts(program: CompiledPattern, strings: StringArray) -> Value | None:
    return Value(DataType.INT64, columns.counts(program, strings)) if _can_repeat(program, strings) else None


def _fields(program: CompiledPattern, strings: StringArray) -> Value | None:
    if not _can_repeat(program, strings):
        return None
    fields, counts = columns.fields(program, strings)
    return packed(value_of(fields, DataType.STRING), counts, array_type(DataType.STRING))


def _positions(program: CompiledPattern, strings: StringArray) -> Value:
    match = columns.first_matches(program, strings)[0]
    before = joined([Slices(strings.heap, strings.starts, match.starts - strings.starts)], len(strings))
    return Value(DataType.INT64, (before.char_lengths() + 1) * (match.lengths >= 0))


def _strings(parts: Slices) -> Value:
    found = value_of(joined([parts.only(parts.lengths >= 0)], len(parts.starts)), DataType.STRING)
    found.valid = parts.lengths >= 0
    return found


def _arrays(matches: list[Slices]) -> Value:
    groups, is_found = matches[1:] or matches, matches[0].lengths >= 0
    starts = np.stack([each.starts[is_found] for each in groups], 1).ravel()
    lengths = np.stack([each.lengths[is_found] for each in groups], 1).ravel()
    elements = _strings(Slices(groups[0].heap, starts, lengths))
    found = packed(elements, len(groups) * is_found, array_type(DataType.STRING))
    found.valid = is_found
    return found


@_define("regexp_count", "regexp_count: text text int4? text? -> int4", vector=partial(_on_matches, _counts))
def _count(string: str, pattern: str, start: int = 1, flags: str = "", *, collation: str = "") -> int:
    """The number of matches."""
    return sum(1 for _ in _Search(string, pattern, flags, collation, start))


@_define(
    "regexp_instr",
    "regexp_instr: text text int4? int4? int4? text? int4? -> int4",
    vector=partial(_on_matches, _positions),
)
def _position(
    string: str,
    pattern: str,
    start: int = 1,
    n: int = 1,
    end: int = 0,
    flags: str = "",
    group: int = 0,
    *,
    collation: str = "",
) -> int:
    """The position at or after a match or one of its groups, or 0."""
    _check("endoption", end, 0, 1)
    search = _Search(string, pattern, flags, collation, start, n)
    return len(search.part(0, span[end])) + 1 if (span := search.group(group)) else 0


@_define(
    "regexp_substr",
    "regexp_substr: text text int4? int4? text? int4? -> text",
    vector=_on_first_matches(lambda matches: _strings(matches[0])),
)
def _part(
    string: str,
    pattern: str,
    start: int = 1,
    n: int = 1,
    flags: str = "",
    group: int = 0,
    *,
    collation: str = "",
) -> str | None:
    """A match or one of its groups, or NULL."""
    search = _Search(string, pattern, flags, collation, start, n)
    return search.part(*span) if (span := search.group(group)) else None


@_define(
    "regexp_substring",
    "substring: text text text? -> text",
    vector=_on_first_matches(lambda matches: _strings(matches[:2][-1])),
)
def _substring(string: str, pattern: str, escape: str | None = None, *, collation: str = "") -> str | None:
    """The first group, or else the match. With an escape character, the pattern is that of `SIMILAR TO`."""
    from crescando.compute.regex import similar

    pattern = pattern if escape is None else similar.rewritten(pattern, escape)
    return _part(string, pattern, group=1, collation=collation)


@_define("similar_to_escape", "similar_to_escape: text text? -> text")
def _similar(pattern: str, escape: str = "\\") -> str:
    """The regular expression for a pattern of `SIMILAR TO`."""
    from crescando.compute.regex import similar

    return similar.rewritten(pattern, escape)


def _replace_columns(string: Value, *others: Value, collation: str = "") -> Computed | None:
    from crescando.compute.regex.program import compiled

    are_constant = all(each.type == string.type and len(each.data) == 1 for each in others)
    if len(string.data) < columns.ROWS_MIN or not are_constant:
        return None
    pattern, replacement, *options = (each.get_dictionary().decode(each.data)[0] for each in others)
    flags = "".join(options)
    try:
        program, dictionary = compiled(pattern, flags.replace("g", ""), collation), string.get_dictionary()
    except DataError:
        return None
    # RE2 reads references to existing groups in the same way, and rejects other escapes.
    escapes = set(re.findall(r"\\(.?)", replacement)) - set("123456789"[: program.n_groups])
    is_short = max(dictionary.longest, program.size, len(replacement)) <= _SHORT
    if escapes or not (is_short and columns.can_replace(program, is_global="g" in flags)):
        return None
    used, index = distinct_codes(string.data, len(dictionary))
    found = columns.replaced(program, dictionary.take(used), replacement, is_global="g" in flags)
    return value_of(found, string.type).take(index)


@_define(
    "regexp_replace",
    "regexp_replace: text text text int4 int4? text? -> text",
    "regexp_replace: text text text text? -> text",
    size=lambda string, _, new, *__: (string + 1) * (new + 1),
    constant_types=(),
    vector=_replace_columns,
)
def _replace(string: str, pattern: str, replacement: str, *options: Any, collation: str = "") -> str:
    r"""Replaces one match, or all with the flag `g`. `\1` to `\9` insert a group, and `\&` the match."""
    flags = options[-1] if options and isinstance(options[-1], str) else ""
    numbers = [each for each in options if not isinstance(each, str)]
    start, n = numbers + [1, int("g" not in flags)][len(numbers) :]
    _check("n", n, 0)
    search = _Search(string, pattern, flags.replace("g", ""), collation, start, n)
    first, *rest = re.split(r"\\([1-9&\\])", replacement)
    parts, at, room = [], 0, max(STRING_LENGTH_MAX, len(string))
    for span in search:
        parts += [search.part(at, span[0]), first]
        at, room = span[1], room - len(parts[-2]) - len(first)
        groups = (
            dict(zip("&123456789", search.program.groups(search.data, span), strict=False)) if rest else {}
        )
        for name, literal in zip(rest[::2], rest[1::2], strict=True):
            parts.append((name if name == "\\" else search.part(*groups.get(name, (0, 0)))) + literal)
            room -= len(parts[-1]) or 1  # An empty group takes time too.
            if room < 0:
                break
        if room < 0:
            break
    parts.append(search.part(at, None))
    if len(parts[-1]) > room:
        raise DataError("54000", "the result of regexp_replace is too long")
    return "".join(parts)


@_define("regexp_match", "regexp_match: text text text? -> _text", vector=_on_first_matches(_arrays))
def _match(string: str, pattern: str, flags: str = "", *, collation: str = "") -> list[str | None] | None:
    """The groups of the first match, or else the match. `regexp_matches` returns these as rows."""
    search = _Search(string, pattern, flags, collation)
    return next(map(search.captured, search), None)


@_define("regexp_match_list", "_: text text text? -> _text", size=lambda string, *_: 16 * (string + 1))
def _matches(string: str, pattern: str, flags: str = "", *, collation: str = "") -> list[str]:
    """The rows of `regexp_matches`, as array literals."""
    search = _Search(string, pattern, flags.replace("g", ""), collation, n=int("g" not in flags))
    rows, size = [], 0
    for span in search:
        rows.append(join_array(search.captured(span)))
        if (size := size + len(rows[-1])) > _MATCHES_LENGTH_MAX:
            raise DataError("54000", "the result of regexp_matches is too large")
    return rows


@_define(
    "regexp_split_to_array",
    "regexp_split_to_array: text text text? -> _text",
    vector=partial(_on_matches, _fields),
)
def _split(string: str, pattern: str, flags: str = "", *, collation: str = "") -> list[str]:
    """The parts between the matches. `regexp_split_to_table` returns them as rows."""
    search, parts, at = _Search(string, pattern, flags, collation), [], 0
    for start, end in search:
        # An empty match at either end, or just after another match, separates nothing.
        if start < len(search.data) and end > at:
            parts.append(search.part(at, start))
            at = end
    return [*parts, search.part(at, None)]


def _collated(own: Function) -> Function:
    def scalar(string: str, pattern: str, collation: str, *rest: Any) -> Any:
        return own.scalar(string, pattern, *rest, collation=collation)

    def vector(string: Value, pattern: Value, collation: Value, *rest: Value) -> Any:
        name = constant_of(collation)
        return own.vector(string, pattern, *rest, collation=name) if own.vector and name else None

    def size(string: Any, pattern: Any, _collation: Any, *rest: Any) -> Any:
        assert own.size is not None
        return own.size(string, pattern, *rest)

    return replace(
        own,
        operator=f"collated_{own.operator}",
        signatures=[Signature((*x[:2], DataType.STRING, *x[2:]), result) for x, result in own.signatures],
        overloads=(),
        scalar=scalar,
        vector=vector if own.vector else None,
        size=size if own.size else None,
        is_read_only=True,
    )


SEARCHES = [op for op in operators_of("regexes") if not op.startswith(("similar_to_escape", "collated_"))]
"""The operators that have a twin. The twins exist already if an earlier import was interrupted."""

register("regexes", *(_collated(FUNCTIONS[op]) for op in SEARCHES))
