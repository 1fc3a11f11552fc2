"""Caches translations, by their string and by their shape without literals."""

from __future__ import annotations

import re
from collections import OrderedDict
from collections.abc import Hashable, Mapping, Sequence
from functools import partial
from typing import NamedTuple, TypeVar

from crescando.errors import PostgresError
from crescando.schema import TableSchema
from crescando.sql.bound import Bound, parsed_from
from crescando.sql.clock import CLOCK
from crescando.sql.lexer import TEMPLATE_LENGTH_MAX
from crescando.sql.lexicon import NUMERAL, STRING
from crescando.sql.postgres.diagnosis import Diagnosis, concerns_value
from crescando.sql.postgres.literals import number_type
from crescando.sql.postgres.statements import Statement, Translated
from crescando.sql.postgres.system import SystemCatalog
from crescando.sql.postgres.templates import Template
from crescando.sql.postgres.values import rendered
from crescando.sql.tokens import Token
from crescando.sql.tree import Node, Parsed

T = TypeVar("T")

CACHED_MAX = 1024
"""The number of entries in each cache."""
CACHED_LENGTH_MAX = 32_768

_LITERAL = re.compile(rf"(?=['.0-9])({STRING}|(?<![\w$]){NUMERAL})")


class _Shared(NamedTuple):
    """A translation for all statements of a shape. `slots` has the literal and slot of each parameter."""

    translated: Translated
    lifted: Bound
    slots: list[tuple[int, Node]]


class Translator:
    """Translates statements. One instance can serve all connections."""

    def __init__(self, system: SystemCatalog | None = None) -> None:
        self._system = system
        self._exact: OrderedDict[Hashable, Translated] = OrderedDict()
        self._pinned: OrderedDict[Hashable, tuple[int, ...]] = OrderedDict()
        """For each shape, which literals decide the translation."""
        self._shared: OrderedDict[Hashable, _Shared] = OrderedDict()

    def translate(
        self, text: str, schemas: Mapping[str, TableSchema], parameter_oids: Sequence[int] = ()
    ) -> Translated:
        """Translate one statement, or raise `PostgresError`.

        `parameter_oids` are the types that the client declared, where 0 means none. The result holds
        for the zone and the search path of the current `Clock`.
        """
        oids, (_, zone, _, path) = tuple(parameter_oids), CLOCK.get()
        if len(text) <= CACHED_LENGTH_MAX:
            found = self._exact.get((text, oids, zone, path))
            if found and found.is_current(schemas):
                return found
        fragments = _LITERAL.split(text) if len(text) <= TEMPLATE_LENGTH_MAX else [text]
        sources = fragments[1::2]
        shape = (oids, zone, path, *fragments[::2], *map(_class_of, sources)) if sources else None
        if (pinned := self._pinned.get(shape)) is not None:
            shared = self._shared.get((shape, pinned, *[sources[n] for n in pinned]))
            if shared and shared.translated.is_current(schemas) and (lifted := _lifted(shared, sources)):
                build = partial(CLOCK.get().run, _parsed, text, schemas, oids)
                return shared.translated.with_source(Bound(text, (shared.lifted, text), build, lifted))
        if "\0" in text:
            raise PostgresError("22021", 'invalid byte sequence for encoding "UTF8": 0x00')
        statement = Statement(text)
        try:
            translated, template = statement.bound(schemas, oids, self._system)
        except PostgresError as error:
            if statement.kind in ("insert", "update") and concerns_value(error.sqlstate):
                Diagnosis(text, schemas, oids, self._system).explain_literal(error)
            raise
        if template and shape and template.liftable:
            self._share(translated, template, statement.reader.tokens, shape, fragments)
        if translated.kind != "ddl" and len(text) <= CACHED_LENGTH_MAX:
            _keep(self._exact, (text, oids, zone, path), translated)
        return translated

    def _share(
        self,
        translated: Translated,
        template: Template,
        tokens: list[Token],
        shape: Hashable,
        fragments: list[str],
    ) -> None:
        spans, at = [], 0
        for between, source in zip(fragments[::2], fragments[1::2], strict=False):
            spans.append((at + len(between), at := at + len(between) + len(source)))
        # The pattern knows nothing of comments, quoted names or other kinds of strings.
        if spans != [(x.start, x.end) for x in tokens if x.kind in ("number", "string")]:
            return
        indexes = {start: n for n, (start, _) in enumerate(spans)}
        slots = [(indexes[each.start], each) for each in template.liftable]
        pinned = tuple(sorted(set(indexes.values()) - {n for n, _ in slots}))
        _keep(self._pinned, shape, pinned)
        shared = _Shared(translated, template.statement(is_lifted=True), slots)
        _keep(self._shared, (shape, pinned, *[fragments[2 * n + 1] for n in pinned]), shared)


def _parsed(text: str, schemas: Mapping[str, TableSchema], oids: Sequence[int]) -> Parsed:
    """Bind a statement as it is written, because the shared plan has failed or does not exist."""
    return parsed_from(Statement(text).bound(schemas, oids)[0].source)


def _class_of(source: str) -> str | bool:
    """Return what the binder may know of a literal without pinning it."""
    return "\\" in source if source[0] == "'" else number_type(source)


def _lifted(shared: _Shared, sources: list[str]) -> tuple[Bound, tuple[object, ...]] | None:
    """Return the shared statement with the values of these literals, if all can be parameters."""
    values = []
    for index, slot in shared.slots:
        source = sources[index]
        try:
            node = rendered(slot, source[1:-1].replace("''", "'") if source[0] == "'" else source)
        except PostgresError:  # Its position would be that in another statement.
            return None
        if node.key != "literal":
            return None
        values.append(node.value)
    return shared.lifted, tuple(values)


def _keep(cache: OrderedDict[Hashable, T], key: Hashable, value: T) -> None:
    cache[key] = value
    if len(cache) > CACHED_MAX:
        cache.popitem(last=False)
