r"""Translates a pattern for RE2, and finds the matches that PostgreSQL finds.

A match is the leftmost, and then the longest, or the shortest if the pattern's first quantifier is lazy. Its
groups come from a second pass over that span, in which RE2 has Perl's fully specified preferences.

RE2 cannot distinguish the start of a word from its end. For ``\m`` and ``\M`` the string is therefore
*padded*: every character outside a word is enclosed in newlines, so that a word begins where a line does.
RE2's words are also ASCII. If a collation has further letters, any word boundary needs padding, which then
encloses those letters in underscores too.

RE2 has no lookahead or lookbehind. Such constraints at either end of a pattern are matched separately, at the
start and at the possible ends of each match of the rest.
"""

import math
import re
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from functools import lru_cache
from itertools import takewhile
from typing import Any, NamedTuple

from crescando.catalog.datatypes.registry import DataError
from crescando.compute import guard
from crescando.compute.expressions.work import CALLS_PER_CHECK, WORK
from crescando.compute.regex import syntax
from crescando.compute.regex.alphabets import OWN, alphabet_of
from crescando.compute.regex.chains import Approximation
from crescando.compute.regex.classes import NAMED, NEWLINE, Ranges, contains, union, without
from crescando.compute.regex.syntax import Characters, Constraint, Group, Lookaround, Node, Repeat

WORK_MAX = 1 << 27
"""The limit on the bytes of a string times the size of a pattern, which bounds one search."""

REPEATED_WORK_MAX = 1 << 32
"""The same for all searches in one string. Each may read the rest of the string, although few do."""

_COPIES_MAX = 1_000
"""RE2's limit on the product of nested counts."""

_CLASS_SIZE_MAX = 8
"""What a class counts at most towards a size under a collation, whose letters are hundreds of ranges."""

_COLLATED_RANGES_MAX, _MEMORY_MAX = 250_000, 64 << 20
"""The limit on all ranges of such a pattern, and the bytes in which RE2 can compile so many."""

_ANALYSED_MAX = 64  # Atoms; the analysis takes quadratic time.
_TOO_LONG = "54000", "string is too long for this regular expression"
_CHARACTER_BYTES_MAX = 6  # With padding.
_PADDED_NEWLINE, _PADDED_UNDERSCORE = "\ud800", "\ud801"  # No stored string contains a surrogate.
_UNDERSCORE: Ranges = ((ord("_"), ord("_")),)
_CONSTRAINTS = {
    "A": r"\A", "Z": r"\z", "^": "(?m:^)", "$": "(?m:$)",
    "y": r"\b", "Y": r"\B", "m": r"(?m:^)\b", "M": r"\b(?m:$)",
}  # fmt: skip

Span = tuple[int, int]
"""Offsets in an encoded string; -1 for a group that took no part in a match."""


def compiled(pattern: str, flags: str = "", collation: str = "") -> CompiledPattern:
    """Return the program of a pattern, or raise `DataError`."""
    if len(pattern) + len(flags) > syntax.SIZE_MAX:
        raise syntax.too_complex()
    if isinstance(found := _compiled(pattern, flags, collation), CompiledPattern):
        return found
    raise DataError(*found)


@lru_cache(maxsize=512)
def _compiled(pattern: str, flags: str, collation: str) -> CompiledPattern | tuple[str, str]:
    try:
        return CompiledPattern(pattern, flags, collation)
    except DataError as error:  # Cached, because every row would parse the pattern again.
        return error.sqlstate, str(error)


@lru_cache(maxsize=128)
def _built(source: str, captures: bool, is_longest: bool, is_large: bool) -> Any:
    import re2

    options = re2.Options()
    options.log_errors, options.never_capture, options.longest_match = False, not captures, is_longest
    options.max_mem = _MEMORY_MAX if is_large else options.max_mem
    return re2.compile(source.encode(), options)


class _Assertion(NamedTuple):
    """A `Lookaround` as a pattern for RE2, which reads at most `n_bytes`."""

    source: str
    is_behind: bool
    is_negated: bool
    n_bytes: float


class _Budget:
    """Limits the searches in one string, and lets their statement be cancelled."""

    def __init__(self, size: int) -> None:
        self._bytes_left, self._n_searches = REPEATED_WORK_MAX / size, 0

    def count_search(self, n_bytes: float = 0) -> None:
        WORK.calls += 1
        self._n_searches += 1
        if self._n_searches % CALLS_PER_CHECK == 0:
            guard.check()
        self.count_bytes(n_bytes)

    def count_bytes(self, n_bytes: float) -> None:
        self._bytes_left -= n_bytes
        if self._bytes_left < 0:
            raise DataError(*_TOO_LONG)


class CompiledPattern:
    """A valid pattern. `source` is its translation, which alone decides a match if `is_plain`."""

    def __init__(self, pattern: str, flags: str, collation: str = "") -> None:
        alphabet = alphabet_of(collation)
        # Only reads have a collation. A logged write that was refused must fail again when it is replayed.
        parser = syntax.PatternParser(pattern, flags, alphabet, allows_lookaround=bool(collation))
        tree, self.n_groups, n_ranges = parser.tree, parser.n_groups, _size(parser.tree, 1, math.inf)
        self.size = n_ranges if alphabet is OWN else _size(tree, 1, _CLASS_SIZE_MAX)
        if self.size > syntax.SIZE_MAX or n_ranges > _COLLATED_RANGES_MAX:
            raise syntax.too_complex()
        self._is_large = n_ranges > syntax.SIZE_MAX
        word = NAMED["word"] if parser.constraints.isdisjoint("mMyY") else alphabet.named("word")
        self._letters = without(word, NAMED["word"])
        """The characters of words that RE2 does not take for such, if the pattern needs them."""
        self._is_padded = bool(self._letters) or not parser.constraints.isdisjoint("mM")
        if self._is_padded and not parser.constraints.isdisjoint("^$"):
            boundaries = "word boundaries" if self._letters else r"\m and \M"
            raise syntax.unsupported(f"{boundaries} together with newline-sensitive anchors")
        first, last = _lookarounds(tree)
        self._at_start, self._at_end = list(map(self._assertion, first)), list(map(self._assertion, last))
        self.is_plain = not (self._is_padded or self._is_large or "Y" in parser.constraints or first or last)
        self._is_lazy = _is_lazy(tree)
        self._overrun = _CHARACTER_BYTES_MAX * (_width if self._is_lazy else _overrun)(tree)
        self._numbers: list[int] = []
        self.source = self._alternatives(tree.branches, False)
        self.approximation = Approximation(tree)
        self.matches_once = _is_anchored(tree, 0, "A")
        self.has_constraints = bool(parser.constraints)
        # The groups of a match of the whole string are RE2's anyway, if their order has not changed.
        is_whole = (
            self.matches_once and _is_anchored(tree, -1, "Z") and self._numbers == sorted(self._numbers)
        )
        self.is_unambiguous = self.is_plain and (is_whole or _is_unambiguous(tree))
        """Whether RE2 finds the same matches and groups with its default preferences."""
        self.has_ordered_groups = self._numbers == list(range(1, self.n_groups + 1))
        self.bytes_max = WORK_MAX // self.size
        """The size of the longest string that may be searched."""

    def _assertion(self, node: Lookaround) -> _Assertion:
        body, is_behind = self._written(node.body, False), "<" in node.kind
        source = rf"\C*{body}" if is_behind else body
        return _Assertion(source, is_behind, "!" in node.kind, _CHARACTER_BYTES_MAX * _width(node.body))

    def _alternatives(self, branches: list[list[Node]], is_lazy: bool) -> str:
        return "|".join(["".join([self._written(x, is_lazy) for x in each]) for each in branches])

    def _written(self, node: Node, is_lazy: bool) -> str:
        if isinstance(node, Constraint):
            return "" if isinstance(node, Lookaround) else _CONSTRAINTS[node.kind]
        if isinstance(node, Characters):
            return _padded_class(node.ranges, self._letters) if self._is_padded else _class(node.ranges)
        if isinstance(node, Repeat):
            if node.low == node.high == 1:  # This only sets the greediness of its atom.
                return self._written(node.atom, is_lazy or bool(node.is_lazy))
            counts = f"{{{node.low},{'' if node.high is None else node.high}}}"
            return self._written(node.atom, is_lazy) + counts + "?" * bool(is_lazy or node.is_lazy)
        if node.number:
            self._numbers.append(node.number)
        # PostgreSQL prefers the longest alternative, and RE2 the first.
        branches = sorted(node.branches, key=lambda each: sum(map(_width, each)), reverse=not is_lazy)
        body = self._alternatives(branches, is_lazy)
        return f"({body})" if node.number else f"(?:{body})"

    @property
    def _finder(self) -> Any:
        return _built(self.source, False, not self._is_lazy, self._is_large)

    def encode(self, string: str) -> bytes:
        """Return a string in the form that is searched."""
        if self._letters:
            string = re.sub("[^0-9A-Za-z]", self._enclosed, string)
        elif self._is_padded:
            string = re.sub(r"(?a)\W", "\n\\g<0>\n", string.replace("\n", _PADDED_NEWLINE))
        return string.encode(errors="surrogatepass")

    def _enclosed(self, found: re.Match[str]) -> str:
        character = found[0]
        if character == "_":
            return f"_{_PADDED_UNDERSCORE}_"
        if contains(self._letters, ord(character)):
            return f"_{character}_"
        return "\n" + character.replace("\n", _PADDED_NEWLINE) + "\n"

    def decode(self, data: bytes) -> str:
        """Invert `encode`, also for the part between two offsets of matches."""
        string = data.decode(errors="surrogatepass")
        if self._letters:
            string = string.replace("_", "").replace(_PADDED_UNDERSCORE, "_")
        return string.replace("\n", "").replace(_PADDED_NEWLINE, "\n") if self._is_padded else string

    def test(self, string: str) -> bool:
        """Return whether a string contains a match."""
        return any(self.spans(self.encode(string)))

    def check(self, string: str) -> None:
        """Raise `DataError` if a string exceeds `bytes_max`."""
        if 4 * len(string) > self.bytes_max and len(string.encode(errors="surrogatepass")) > self.bytes_max:
            raise DataError(*_TOO_LONG)

    def spans(self, data: bytes, at: int = 0) -> Iterator[Span]:
        """Yield the successive matches from an offset. Raises `DataError` at `REPEATED_WORK_MAX`."""
        budget = _Budget(self.size)
        while at <= len(data):
            WORK.calls += self.n_groups
            budget.count_search()
            if (found := self._finder.search(data, at)) is None:
                return
            start, end = found.span()
            if self._at_start or self._at_end:
                budget.count_bytes(min(len(data) - start, end - start + self._overrun))
                if (end := self._asserted_end(data, start, end, budget)) is None:
                    at = start + 1
                    continue
            elif self._is_lazy:
                end = self._earliest_end(data, start, end)
            if start < end or not self._splits_character(data, start):
                yield start, end
                budget.count_bytes(min(len(data) - end, self._overrun))
            at = end + (start == end)

    def _asserted_end(self, data: bytes, start: int, end: int, budget: _Budget) -> int | None:
        """Return the preferred end of the matches from `start` that satisfy all assertions."""
        if not self._all_hold(self._at_start, data, start, budget):
            return None
        if not self._at_end:
            return self._earliest_end(data, start, end) if self._is_lazy else end
        ends = self._ends_ascending(data, start, budget) if self._is_lazy else self._ends(data, start, budget)
        return next((each for each in ends if self._all_hold(self._at_end, data, each, budget)), None)

    def _ends(self, data: bytes, start: int, budget: _Budget) -> Iterator[int]:
        """Yield the ends of all matches from an offset, beginning with the last."""
        longest, limit = _built(self.source, False, True, self._is_large), len(data)
        while limit >= start and (found := longest.match(data, start, limit)):
            budget.count_search(found.end() - start)
            yield found.end()
            limit = found.end() - 1

    def _ends_ascending(self, data: bytes, start: int, budget: _Budget) -> Iterator[int]:
        for end in range(start, next(self._ends(data, start, budget)) + 1):
            budget.count_search(end - start)
            if self._finder.fullmatch(data, start, end):
                yield end

    def _all_hold(self, assertions: Sequence[_Assertion], data: bytes, at: int, budget: _Budget) -> bool:
        for each in assertions:
            pattern = _built(each.source, False, False, self._is_large)
            n_bytes = int(min(each.n_bytes, at if each.is_behind else len(data) - at))
            budget.count_search(n_bytes)
            found = pattern.fullmatch(data, at - n_bytes, at) if each.is_behind else pattern.match(data, at)
            if (found is None) != each.is_negated:
                return False
        return True

    def _earliest_end(self, data: bytes, start: int, end: int) -> int:
        def ends_by(limit: int) -> bool:
            return self._finder.match(data, start, limit) is not None

        return bisect_left(range(end), True, start, key=ends_by) if start < end and ends_by(end - 1) else end

    def _splits_character(self, data: bytes, at: int) -> bool:
        """RE2 also finds empty matches between the bytes of one character."""
        if self._is_padded:
            return re.search(rb"[^\w\n]", data[max(at - 1, 0) : at + 1]) is not None
        return at < len(data) and data[at] & 0xC0 == 0x80

    def groups(self, data: bytes, span: Span) -> list[Span]:
        """Return the span of a match, followed by those of its groups."""
        spans = [span] + [(-1, -1)] * self.n_groups
        if self.n_groups and (
            found := _built(self.source, True, False, self._is_large).fullmatch(data, *span)
        ):
            for index, number in enumerate(self._numbers, 1):
                spans[number] = found.span(index)
        return spans


def _lookarounds(tree: Group) -> tuple[list[Lookaround], list[Lookaround]]:
    """Return those at the start of a pattern and those at its end. Raises `DataError` if it has others."""

    def leading(nodes: Sequence[Node]) -> list[Lookaround]:
        constraints = takewhile(lambda each: isinstance(each, Constraint), nodes)
        return [each for each in constraints if isinstance(each, Lookaround)]

    found = [node for each in tree.branches for node in each if isinstance(node, Lookaround)]
    first, last = leading(tree.branches[0]), leading(tree.branches[0][::-1])
    if found and (tree.branches[1:] or len(first) + len(last) < len(found)):
        raise syntax.unsupported_lookaround()
    return first, found[len(first) :]


def _class(ranges: Ranges) -> str:
    members = "".join(rf"\x{{{low:x}}}-\x{{{high:x}}}" for low, high in ranges)
    return f"[{members}]" if members else r"[^\x00-\x{10ffff}]"


def _padded_class(ranges: Ranges, letters: Ranges) -> str:
    bare = without(NAMED["word"], _UNDERSCORE) if letters else NAMED["word"]
    if not (enclosed := without(ranges, bare)):
        return _class(ranges)
    others = without(enclosed, letters + _UNDERSCORE)
    choices = [_class(without(ranges, enclosed))]
    if others:
        choices.append(rf"\n{_class(_with_stand_in(others, NEWLINE, _PADDED_NEWLINE))}\n")
    if in_words := without(enclosed, others):
        choices.append(f"_{_class(_with_stand_in(in_words, _UNDERSCORE, _PADDED_UNDERSCORE))}_")
    return f"(?:{'|'.join(choices)})"


def _with_stand_in(ranges: Ranges, character: Ranges, stand_in: str) -> Ranges:
    """Replace the character that padding consists of."""
    own = ((ord(stand_in), ord(stand_in)),)
    rest = without(ranges, character + own)
    return rest if without(character, ranges) else union(rest + own)


def _size(node: Node, n_copies: int, class_size_max: float) -> int:
    """Count the ranges and operators of a pattern with its bounded repetitions written out."""
    if n_copies > _COPIES_MAX:
        raise syntax.too_complex()
    if isinstance(node, Repeat):
        return _size(node.atom, n_copies * max(node.low, node.high or 1), class_size_max)
    if isinstance(node, Group):
        sizes = (_size(x, n_copies, class_size_max) for each in node.branches for x in each)
        return n_copies * len(node.branches) + sum(sizes)
    if isinstance(node, Lookaround):
        return _size(node.body, n_copies, class_size_max)
    n_ranges = len(node.ranges) if isinstance(node, Characters) else 1
    return n_copies * max(int(min(n_ranges, class_size_max)), 1)


def _width(node: Node) -> float:
    """Return the most characters that a match can have."""
    if isinstance(node, Repeat):
        return math.inf if node.high is None else node.high and node.high * _width(node.atom)
    if isinstance(node, Group):
        return max(sum(map(_width, each)) for each in node.branches)
    return isinstance(node, Characters)


def _overrun(node: Node) -> float:
    """Bound the characters that a search reads beyond its match. A final run of one class ends at once."""
    if isinstance(node, Group):
        return max(sum(map(_width, x[:-1])) + sum(map(_overrun, x[-1:])) for x in node.branches)
    if isinstance(node, Repeat) and isinstance(node.atom, Characters) and node.high is None:
        return node.low + 1
    return _width(node)


def _flattened(node: Node) -> list[Node]:
    if isinstance(node, Group) and len(node.branches) == 1:
        return [x for each in node.branches[0] for x in _flattened(each)]
    return [] if isinstance(node, Constraint) else [node]


def _is_anchored(tree: Group, end: int, kind: str) -> bool:
    """Return whether every branch has the constraint `kind` at the index `end`."""
    ends = [each[end] if each else None for each in tree.branches]
    return all(isinstance(each, Constraint) and each.kind == kind for each in ends)


def _is_unambiguous(tree: Node) -> bool:
    """Whether a match is never empty, and each of its characters can belong to only one greedy atom."""
    if len(nodes := _flattened(tree)) > _ANALYSED_MAX:
        return False
    competing: Ranges = ()
    length = 0
    for node in nodes:
        run = node if isinstance(node, Repeat) else Repeat(node, 1, 1, None)
        if run.is_lazy or not isinstance(run.atom, Characters):
            return False
        if competing and without(run.atom.ranges, competing) != run.atom.ranges:
            return False
        competing = (() if run.low else competing) + (() if run.low == run.high else run.atom.ranges)
        length += run.low
    return length > 0


def _is_lazy(node: Node) -> bool | None:
    """Return whether the shortest match is preferred, or None if all matches have one length."""
    if isinstance(node, Repeat) and node.high != 0:
        return _is_lazy(node.atom) if node.is_lazy is None else node.is_lazy
    if not isinstance(node, Group):
        return None
    return not node.branches[1:] and next((x for x in map(_is_lazy, node.branches[0]) if x is not None), None)
