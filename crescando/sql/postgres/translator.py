"""Caches translations, by their string and by their shape without literals."""

from __future__ import annotations

import re
from collections import OrderedDict
from collections.abc import Hashable, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple, TypeVar

from crescando.errors import PostgresError
from crescando.schema import TableSchema
from crescando.sql.postgres.lexer import NUMBER, STRING
from crescando.sql.postgres.literals import number_type
from crescando.sql.postgres.reader import TEMPLATE_LENGTH_MAX
from crescando.sql.postgres.statements import Statement, Translated, catalog_query
from crescando.sql.postgres.values import Inputs, Render
from crescando.sql.postgres.writes import Binder
from crescando.sql.tokens import Token

T = TypeVar("T")

CACHED_MAX = 1024
"""The number of entries in each cache."""
CACHED_LENGTH_MAX = 32_768

_LITERAL = re.compile(rf"(?=['.0-9])({STRING}|(?<![\w$]){NUMBER})")
_CLAUSE = re.compile(rf'{STRING}|"[^"]*"|\b(WHERE|GROUP|HAVING|WINDOW|ORDER|LIMIT|OFFSET)\b')


class _Template(NamedTuple):
    """A translation in which `slots` gives the literal and its function for every other one of `parts`."""

    translated: Translated
    parts: list[str]
    slots: list[tuple[int, int, Render]]
    lifted_sql: str


class Translator:
    """Translates statements. One instance can serve all connections."""

    def __init__(self) -> None:
        self._exact: OrderedDict[Hashable, Translated] = OrderedDict()
        self._pinned: OrderedDict[Hashable, tuple[int, ...]] = OrderedDict()
        """For each shape, which literals decide the translation."""
        self._templates: OrderedDict[Hashable, _Template] = OrderedDict()

    def translate(
        self, text: str, schemas: Mapping[str, TableSchema], parameter_oids: Sequence[int] = ()
    ) -> Translated:
        """Translate one statement, or raise `PostgresError`.

        `parameter_oids` are the types that the client declared, where 0 means none.
        """
        oids = tuple(parameter_oids)
        if len(text) <= CACHED_LENGTH_MAX:
            found = self._exact.get((text, oids))
            if found and found.is_current(schemas):
                return found
        fragments = _LITERAL.split(text) if len(text) <= TEMPLATE_LENGTH_MAX else [text]
        sources = fragments[1::2]
        shape = (oids, *fragments[::2], *map(_class_of, sources)) if sources else None
        if (pinned := self._pinned.get(shape)) is not None:
            template = self._templates.get((shape, pinned, *[sources[n] for n in pinned]))
            if template and template.translated.is_current(schemas):
                return _filled(template, sources)
        if "\0" in text:
            raise PostgresError("22021", 'invalid byte sequence for encoding "UTF8": 0x00')
        try:
            translated = self._translated(Statement(text, schemas), schemas, oids, shape, fragments)
        except PostgresError as error:
            # Trying the user's tables first keeps a column such as pg_rating or oid from being mistaken.
            if error.sqlstate == "54001" or not (found := catalog_query(text, schemas, oids)):
                raise
            translated = found
        if translated.kind != "ddl" and len(text) <= CACHED_LENGTH_MAX:
            _keep(self._exact, (text, oids), translated)
        return translated

    def _translated(
        self,
        statement: Statement,
        schemas: Mapping[str, TableSchema],
        oids: Sequence[int],
        shape: Hashable,
        fragments: list[str],
    ) -> Translated:
        if statement.kind in ("empty", "other"):
            return Translated(statement.kind, statement.tag, statement.text if statement.tag else "")
        binder = Binder(statement.text, schemas, oids, statement.reader.n_parameters)
        marked, inputs = statement.bound(binder), binder.inputs
        if marked.kind != "ddl" and shape and not marked.patterns:
            template = self._new_template(statement.reader.tokens, inputs, marked, shape, fragments)
            if template:
                return _filled(template, fragments[1::2])
        translated = replace(marked, sql=inputs.resolved(marked.sql))
        if marked.patterns:
            inputs.has_escapes = False
            translated.faster_sql = inputs.resolved(marked.sql)
        return translated

    def _new_template(
        self, tokens: list[Token], inputs: Inputs, marked: Translated, shape: Hashable, fragments: list[str]
    ) -> _Template | None:
        spans, at = [], 0
        for between, source in zip(fragments[::2], fragments[1::2], strict=False):
            spans.append((at + len(between), at := at + len(between) + len(source)))
        # The pattern knows nothing of comments, quoted names or other kinds of strings.
        if spans != [(x.start, x.end) for x in tokens if x.kind in ("number", "string")]:
            return None
        indexes = {start: n for n, (start, _) in enumerate(spans)}
        parts, slots = marked.sql.split("\0"), []
        for place in range(1, len(parts), 2):
            literal, render = inputs.slots[int(parts[place])]
            if literal.start in indexes:
                slots.append((place, indexes[literal.start], render))
            else:
                parts[place] = render(literal.text)
        pinned = tuple(
            n for start, n in indexes.items() if start in inputs.pinned or start not in inputs.free
        )
        _keep(self._pinned, shape, pinned)
        # With parameters, the store finds its plan without searching the statement for literals again.
        lifted = parts.copy()
        for number, (place, _, _) in enumerate(slots, 1):
            lifted[place] = f"${number}"
        has_parameters = marked.parameter_oids or marked.derived
        is_lifted = not has_parameters and _takes_parameters(marked, parts, [x[0] for x in slots])
        template = _Template(marked, parts, slots, "".join(lifted) * is_lifted)
        _keep(self._templates, (shape, pinned, *[fragments[2 * n + 1] for n in pinned]), template)
        return template


def _takes_parameters(marked: Translated, parts: list[str], places: list[int]) -> bool:
    """Return whether parameters can replace the literals at these places without changing a type or name.

    In a query, only those of WHERE and LIMIT can: an output would no longer match its copy in GROUP BY.
    """
    if marked.is_write:
        return "SELECT" not in marked.sql
    if marked.kind != "query" or marked.sql.count("SELECT") != 1 or "FILTER" in marked.sql:
        return False
    clause = ""
    for place, part in enumerate(parts):
        if place in places and clause not in ("WHERE", "LIMIT"):
            return False
        clause = [clause, *filter(None, _CLAUSE.findall(part))][-1]
    return True


def _class_of(source: str) -> str | bool:
    """Return what the binder may know of a literal without pinning it."""
    return "\\" in source if source[0] == "'" else number_type(source)


def _filled(template: _Template, sources: list[str]) -> Translated:
    parts, marked = template.parts.copy(), template.translated
    for place, index, render in template.slots:
        source = sources[index]
        parts[place] = render(source[1:-1].replace("''", "'") if source[0] == "'" else source)
    filled = Translated(
        marked.kind,
        marked.tag,
        "".join(parts),
        marked.parameter_oids,
        marked.outputs,
        marked.checks,
        unused=marked.unused,
        used=marked.used,
        derived=marked.derived,
        is_locking=marked.is_locking,
    )
    if template.lifted_sql:
        written = [parts[place] for place, _, _ in template.slots]
        if all(x[0] == "'" or (len(x) < 19 and x.lstrip("-").isdigit()) for x in written):
            filled.constants = [x[1:-1].replace("''", "'") if x[0] == "'" else int(x) for x in written]
            filled.faster_sql = template.lifted_sql
    return filled


def _keep(cache: OrderedDict[Hashable, T], key: Hashable, value: T) -> None:
    cache[key] = value
    if len(cache) > CACHED_MAX:
        cache.popitem(last=False)
