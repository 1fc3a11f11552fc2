"""Splits statements at their literals, and reuses a translation for other values of them."""

import re
from collections.abc import Hashable, Sequence, Set
from functools import cached_property, partial
from itertools import accumulate
from typing import NamedTuple

from crescando.errors import PostgresError
from crescando.schema import DataType
from crescando.sql.constant import Numeral
from crescando.sql.lexicon import NUMERAL, STRING
from crescando.sql.postgres.bound_values import Inspection, is_same_constant, rendered
from crescando.sql.postgres.lifting import constant_in
from crescando.sql.postgres.literals import number_type
from crescando.sql.postgres.plain_literals import Reader, plain_reader
from crescando.sql.postgres.statements import Translated
from crescando.sql.postgres.templates import TreeTemplate
from crescando.sql.tree import Node

_ITEM = rf"(?:{STRING}|(?<![\w$]){NUMERAL})"
_LIST = rf"\((?i:(?<=\bin \()|(?<=\bin\())[ \t\r\n]*+{_ITEM}(?: *+,[ \t\r\n]*+{_ITEM})++[ \t\r\n]*+\)"
_LITERAL = re.compile(rf"(?=['.0-9])({_ITEM})")
_LITERAL_OR_LIST = re.compile(rf"(?=['.0-9(])({_ITEM}|{_LIST})")
_TIME = re.compile(r"'\d{4}-\d\d-\d\d|[12]\d{9}(?:\d{3})?$")
"""A date, or the seconds or milliseconds since 1970."""

Spans = Set[tuple[int, int]]
"""The start and end of each literal token. The patterns here also match in comments and quoted names."""


class SplitStatement:
    """A statement as its `shape` and the `sources` of its literals. An IN list can count as one literal."""

    __slots__ = ("_parts", "shape", "sources")

    def __init__(self, text: str, *, joins_lists: bool) -> None:
        self._parts = (_LITERAL_OR_LIST if joins_lists else _LITERAL).split(text)
        self.sources: list[str] = self._parts[1::2]
        self.shape = (*self._parts[::2], *map(_class_of, self.sources))

    def starts(self) -> list[int]:
        """Return the offset of each source."""
        return list(accumulate(map(len, self._parts)))[:-1:2]

    @property
    def has_lists(self) -> bool:
        """Whether a source is a list."""
        return frozenset in map(type, self.shape)

    def can_lift_lists(self, template: TreeTemplate, spans: Spans) -> bool:
        """Return whether a parameter can replace each list."""
        for start, source in zip(self.starts(), self.sources, strict=True):
            if _is_list(source):
                items = _item_spans(start, source)
                is_uniform = len(set(map(_class_of, _LITERAL.findall(source)))) == 1
                if not (
                    is_uniform and spans >= set(items) and template.places.is_list([x for x, _ in items])
                ):
                    return False
        return True


def _is_list(source: str) -> bool:
    return source[0] == "("


def _item_spans(start: int, source: str) -> list[tuple[int, int]]:
    return [(start + each.start(), start + each.end()) for each in _LITERAL.finditer(source)]


def _class_of(source: str) -> Hashable:
    """Return what the translation may know of a literal without pinning or inspecting it."""
    if source[0] == "'":
        return "\\" in source
    if source[0] == "(":
        return frozenset(map(_class_of, _LITERAL.findall(source)))
    return number_type(source)


class _MismatchError(Exception):
    """A literal needs another translation."""


class _Use(NamedTuple):
    """How the value of a parameter is read from a literal."""

    source: int
    slot: Node
    cast_type: DataType | None
    inspections: Sequence[Inspection]
    read_plain: Reader | None

    def read(self, source: str) -> object:
        if source[0] == "(":
            return tuple(map(self.read, _LITERAL.findall(source)))
        text = source[1:-1].replace("''", "'") if source[0] == "'" else source
        for inspect, expected in self.inspections:
            if inspect(text) != expected:
                raise _MismatchError
        if self.read_plain and (value := self.read_plain(text)) is not None:
            return value
        value, kind = constant_in(rendered(self.slot, text))
        if value is None or kind is not self.cast_type:
            raise _MismatchError
        return value


class Variant:
    """A translation for the statements of one shape that agree in the literals that it does not lift.

    `earlier` are the other variants of the shape, which show what varies. Times are assumed to.
    """

    def __init__(
        self,
        translated: Translated,
        template: TreeTemplate,
        split: SplitStatement,
        spans: Spans,
        earlier: Sequence[Variant],
    ) -> None:
        self.translated = translated
        self.sources: list[str] = split.sources
        changed = {n for each in earlier for n, x in enumerate(each.sources) if x != split.sources[n]}
        changed.update(n for n, source in enumerate(split.sources) if _TIME.match(source))
        self._lift = partial(Lifted, template, split, spans, changed)

    @cached_property
    def lifted(self) -> Lifted:
        """Its form with parameters, which a write that never recurs does not need."""
        return self._lift()


class Lifted:
    """A statement's `forms` with parameters for literals. `changed` has the indexes of those that varied."""

    def __init__(
        self, template: TreeTemplate, split: SplitStatement, spans: Spans, changed: Set[int]
    ) -> None:
        self._template, self._sources = template, split.sources
        self._pinned: list[int] = []
        self._ties: list[tuple[int, int]] = []
        """The pairs of literals that must have one spelling."""
        self._uses: list[_Use] = []
        self._values: list[object] = []
        self._copies: list[tuple[int, _Use]] = []
        """The further slots of each parameter, which must yield the same value."""
        self._keys: dict[Hashable, int] = {}
        self._nodes: dict[Node, Node] = {}
        self._lift(split.starts(), spans, changed)
        lists = {key for key, use in enumerate(self._uses) if _is_list(self._sources[use.source])}
        self.forms = template.lifted(self._nodes, len(self._uses), lists)

    def _lift(self, starts: list[int], spans: Spans, changed: Set[int]) -> None:
        places, sources = self._template.places, self._sources
        spellings = {at: x for at, x in zip(starts, sources, strict=True) if (at, at + len(x)) in spans}
        varying, firsts = places.varying(spellings, {starts[n] for n in changed}), dict[str, int]()
        for index, (start, source) in enumerate(zip(starts, sources, strict=True)):
            if _is_list(source):
                slots = [places.slots[at][0] for at, _ in _item_spans(start, source)]
                values = tuple(self._template.rendered[each].value for each in slots)
                self._add(index, slots, values, identity=slots[0])
            elif start in varying or (start in places.always and start in spellings):
                if start in varying and (first := firsts.setdefault(source, index)) != index:
                    self._ties.append((first, index))
                for slot in places.slots.get(start, ()):
                    value, _ = constant_in(self._template.rendered[slot])
                    spelled = source, repr(value.exact if isinstance(value, Numeral) else value)
                    self._add(index, [slot], value, spelled if start in varying else slot)
            else:
                self._pinned.append(index)

    def _add(self, index: int, slots: list[Node], value: object, identity: Hashable) -> None:
        """Replace slots by a parameter, which is that of any earlier ones with the same `identity`."""
        template, first = self._template, slots[0]
        _, kind = constant_in(template.rendered[first])
        inspections = template.inputs.inspections.get(first.start, ())
        use = _Use(index, first, kind, inspections, plain_reader(first) if kind is None else None)
        key = self._keys.setdefault(identity, len(self._uses))
        if key < len(self._uses):
            self._copies.append((key, use))
        else:
            self._uses.append(use)
            self._values.append(value)
        self._nodes.update({each: template.places.parameter(each, key) for each in slots})

    def values_for(self, sources: list[str]) -> tuple[object, ...] | None:
        """Return the parameters for these literals, or None if they need another variant."""
        own = self._sources
        for index in self._pinned:
            if sources[index] != own[index]:
                return None
        for first, second in self._ties:
            if sources[first] != sources[second]:
                return None
        values = self._values.copy()
        try:
            for key, use in enumerate(self._uses):
                if (source := sources[use.source]) != own[use.source]:
                    values[key] = use.read(source)
            for key, use in self._copies:
                if not is_same_constant(use.read(sources[use.source]), values[key]):
                    return None
        except PostgresError, _MismatchError:  # An error would have its position in another statement.
            return None
        return tuple(values)
