"""Parses PostgreSQL's advanced regular expressions. Flags are applied here, so the tree has none."""

import re
from itertools import chain

import msgspec

from crescando.catalog.datatypes.registry import DataError
from crescando.compute.regex.alphabets import OWN, Alphabet
from crescando.compute.regex.classes import ANY, NAMED, NEWLINE, Ranges, complement, union
from crescando.compute.statement.functions import Cause

SIZE_MAX = 10_000
"""The most characters of a pattern, and the most ranges after its bounded repetitions are written out."""

DEPTH_MAX, GROUPS_MAX, COUNT_MAX = 32, 100, 255

_FLAGS = frozenset("bceimnpqstwx")
_CONTROLS = dict(zip("abBefnrtv", b"\a\b\\\x1b\f\n\r\t\v", strict=True))
_SHORTHANDS = {"d": "digit", "s": "space", "w": "word"}
_COUNTS = {"*": (0, None), "+": (1, None), "?": (0, 1)}


class Characters(msgspec.Struct, frozen=True):
    """Any one of a set of characters."""

    ranges: Ranges


class Constraint(msgspec.Struct, frozen=True):
    """A condition on a position: the letter of its escape, or ``^`` and ``$`` for the ends of a line."""

    kind: str


class Lookaround(Constraint, frozen=True):
    """A lookahead or lookbehind constraint. Its kind is ``?=``, ``?!``, ``?<=`` or ``?<!``."""

    body: Group


class Repeat(msgspec.Struct, frozen=True):
    """A quantified atom. An exact count is neither greedy nor lazy."""

    atom: Node
    low: int
    high: int | None
    is_lazy: bool | None


class Group(msgspec.Struct, frozen=True):
    """Alternative sequences, captured unless `number` is 0."""

    branches: list[list[Node]]
    number: int = 0


Node = Characters | Constraint | Repeat | Group


def too_complex() -> DataError:
    """Return the error for a pattern beyond a limit."""
    return DataError("54000", "regular expression is too large or too deeply nested; simplify it")


def unsupported(feature: str) -> DataError:
    """Return the error for valid syntax that is refused."""
    return DataError("0A000", f"{feature} are not supported in regular expressions")


def unsupported_lookaround() -> DataError:
    """Return the error for a `Lookaround` that is refused."""
    return DataError(Cause.LOOKAROUND.sqlstate, Cause.LOOKAROUND.message)


def _invalid(problem: str) -> DataError:
    return DataError("2201B", f"invalid regular expression: {problem}")


class PatternParser:
    """Reads a pattern into `tree`, and notes which `constraints` it has. Raises `DataError`."""

    def __init__(
        self, pattern: str, flags: str, alphabet: Alphabet = OWN, *, allows_lookaround: bool = False
    ) -> None:
        if wrong := set(flags) - _FLAGS:
            raise DataError("22023", f'invalid regular expression option: "{min(wrong)}"')
        if len(pattern) > SIZE_MAX:
            raise too_complex()
        self._pattern, self._at, self._alphabet = pattern, 0, alphabet
        self._allows_lookaround, self._captures = allows_lookaround, True
        self.n_groups = 0
        self.constraints: set[str] = set()
        if "q" not in flags:
            flags += self._embedded_flags()
        elif self._last(flags, "tx") == "x" or self._last(flags, "smnpw") != "s":
            raise _invalid("a literal pattern takes no options for spaces or newlines")
        if "b" in flags or "e" in flags:
            raise unsupported("the options b and e")
        self._ignores_case, self._is_expanded = self._last(flags, "ci") == "i", self._last(flags, "tx") == "x"
        newlines = self._last(flags, "smnpw")
        self._excluded, self._has_lines = NEWLINE if newlines in "mnp" else (), newlines in "mnw"
        if "q" in flags:
            self.tree = Group([[self._set(ord(each)) for each in pattern[self._at :]]])
        else:
            self.tree = self._group(0, 0)

    @staticmethod
    def _last(flags: str, choices: str) -> str:
        """Return the last of some mutually exclusive flags; by default the first choice."""
        return max(choices, key=flags.rfind)

    def _embedded_flags(self) -> str:
        if self._accept("***=", "***:") == "***=":
            return "q"
        if not (found := self._read(r"\(\?([a-zA-Z]+)")):
            return ""
        if set(found[1]) - _FLAGS or not self._accept(")"):
            raise _invalid("invalid embedded option")
        return found[1]

    def _accept(self, *choices: str) -> str:
        if not self._pattern.startswith(choices, self._at):
            return ""
        found = next(each for each in choices if self._pattern.startswith(each, self._at))
        self._at += len(found)
        return found

    def _read(self, token: str) -> re.Match[str] | None:
        if found := re.compile(token).match(self._pattern, self._at):
            self._at = found.end()
        return found

    def _next(self, problem: str) -> str:
        if self._at == len(self._pattern):
            raise _invalid(problem)
        self._at += 1
        return self._pattern[self._at - 1]

    def _group(self, number: int, depth: int) -> Group:
        if depth > DEPTH_MAX or number > GROUPS_MAX:
            raise too_complex()
        branches: list[list[Node]] = [[]]
        while self._at < len(self._pattern) or depth:
            character, branch = self._next("parentheses () not balanced"), branches[-1]
            if character == ")":
                if depth:
                    break
                raise _invalid("parentheses () not balanced")
            if character == "|":
                branches.append([])
            elif counts := self._quantifier(character):
                if not branch or isinstance(branch[-1], Constraint | Repeat):
                    raise _invalid("quantifier operand invalid")
                branch[-1] = Repeat(branch[-1], *counts)
            elif not self._skip_comment(character):
                branch.append(self._atom(character, depth))
        return Group(branches, number)

    def _skip_comment(self, character: str) -> bool:
        if character == "(":
            return bool(self._read(r"\?#[^)]*\)?"))
        return self._is_expanded and bool(
            self._read(".*") if character == "#" else character in " \t\n\v\f\r"
        )

    def _quantifier(self, character: str) -> tuple[int, int | None, bool | None] | None:
        if character in _COUNTS:
            return *_COUNTS[character], bool(self._accept("?"))
        if character != "{":
            return None
        bounds = " ([0-9]{1,9}) (,?) ([0-9]{0,9}) ".replace(" ", r"[ \t-\r]*" * self._is_expanded)
        if not (found := self._read(bounds)):
            return None
        low = int(found[1])
        high = int(found[3]) if found[3] else None if found[2] else low
        if not self._accept("}") or not low <= (low if high is None else high) <= COUNT_MAX:
            raise _invalid("invalid repetition count(s)")
        is_lazy = bool(self._accept("?"))
        return low, high, is_lazy if found[2] else None

    def _atom(self, character: str, depth: int) -> Node:
        if character == "(":
            if kind := self._accept("?=", "?!", "?<=", "?<!"):
                return self._lookaround(kind, depth)
            if self._accept("?:") or not self._captures:
                return self._group(0, depth + 1)
            self.n_groups += 1
            return self._group(self.n_groups, depth + 1)
        if character in "^$":
            return self._constraint(character if self._has_lines else "AZ"[character == "$"])
        if character == "[":
            edge = self._accept("[:<:]]", "[:>:]]")
            return self._constraint("mM"[">" in edge]) if edge else self._bracket()
        if character == "\\":
            kind = self._accept(*"AZmMyY")
            return self._constraint(kind) if kind else self._set(self._escape(self.n_groups))
        if character == ".":
            return Characters(complement(self._excluded) if self._excluded else ANY)
        return self._set(ord(character))

    def _lookaround(self, kind: str, depth: int) -> Lookaround:
        if depth or not self._allows_lookaround:
            raise unsupported_lookaround()
        self.constraints.add(kind)
        self._captures = False
        body = self._group(0, depth + 1)
        self._captures = True
        return Lookaround(kind, body)

    def _constraint(self, kind: str) -> Constraint:
        self.constraints.add(kind)
        return Constraint(kind)

    def _set(self, members: int | Ranges) -> Characters:
        return Characters(self._with_cases(((members, members),)) if isinstance(members, int) else members)

    def _with_cases(self, ranges: Ranges) -> Ranges:
        return self._alphabet.in_any_case(ranges) if self._ignores_case else union(ranges)

    def _escape(self, n_groups: int) -> int | Ranges:
        """Read what follows a backslash: a code point or a class."""
        start, problem = self._at, "invalid escape \\ sequence"
        if (found := self._read("[1-9][0-9]{0,8}")) and int(found[0]) <= max(n_groups, 9):
            if int(found[0]) > n_groups:
                raise _invalid("invalid backreference number")
            raise unsupported("back references")
        self._at = start
        if found := self._read("[0-3][0-7]{2}|[0-7]{1,2}"):
            return int(found[0], 8)
        if found := self._read("x[0-9a-fA-F]+|u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8}"):
            if (point := int(found[0][1:], 16)) >= 0x7FFFFFFF:
                raise _invalid(problem)
            return point
        letter = self._next(problem)
        if not (letter.isascii() and letter.isalnum()):
            return ord(letter)
        if letter == "c":
            return ord(self._next(problem)) & 0x1F
        if name := _SHORTHANDS.get(letter.lower()):
            ranges = self._alphabet.named(name)
            return ranges if letter.islower() else complement(ranges)
        if letter not in _CONTROLS:
            raise _invalid(problem)
        return _CONTROLS[letter]

    def _bracket(self) -> Characters:
        is_negated, start = self._accept("^"), self._at
        members, classes = list[tuple[int, int]](), set[Ranges]()
        while self._at == start or not self._accept("]"):
            if self._at > start and self._read(r"-(?!\])"):
                raise _invalid("invalid character range")
            low = self._member()
            if not isinstance(low, int):
                classes.add(low)
                continue
            high = self._member() if self._read(r"-(?!\])") else low
            if not isinstance(high, int) or high < low:
                raise _invalid("invalid character range")
            members.append((low, high))
        ranges = union(chain(self._with_cases(tuple(members)), *classes))
        return Characters(complement(ranges + self._excluded) if is_negated else ranges)

    def _member(self) -> int | Ranges:
        if not (opening := self._accept("[:", "[.", "[=")):
            character = self._next("brackets [] not balanced")
            return self._escape(0) if character == "\\" else ord(character)
        if not (found := self._read(rf"(?s)(.*?)\{opening[1]}\]")):
            raise _invalid("brackets [] not balanced")
        name = found[1]
        if opening == "[:" or not name:
            if name not in NAMED:
                raise _invalid("invalid character class")
            return self._alphabet.named(
                "alpha" if self._ignores_case and name in ("lower", "upper") else name
            )
        if name[1:]:
            raise unsupported("named collating elements")
        return ord(name) if opening == "[." else self._set(ord(name)).ranges
