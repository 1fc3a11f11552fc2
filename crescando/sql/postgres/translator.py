"""Caches translations, by their string and by their shape without literals."""

import re
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property, partial
from typing import TYPE_CHECKING

from crescando.catalog.sources import is_copying
from crescando.common.heavy_entries import statement_bytes
from crescando.common.lazy import lazy_import
from crescando.common.logs import get_logger
from crescando.errors import PostgresError
from crescando.schema import TableSchema
from crescando.sql.bound import Bound, parsed_from
from crescando.sql.clock import CLOCK
from crescando.sql.lexer import TEMPLATE_LENGTH_MAX
from crescando.sql.postgres.interval_units import misread_units
from crescando.sql.postgres.respelling import bound_in_any_case
from crescando.sql.postgres.statements import Statement, Translated
from crescando.sql.postgres.system import SystemCatalog
from crescando.sql.postgres.templates import TreeTemplate
from crescando.sql.postgres.variants import SplitStatement, Variant
from crescando.sql.recent import RecentCache
from crescando.sql.tree import Parsed

if TYPE_CHECKING:
    from crescando.sql.postgres.bulk_updates.translation import BulkUpdates
    from crescando.sql.postgres.diagnosis import Diagnosis, concerns_value
    from crescando.sql.postgres.parameter_lists import ParameterLists
else:
    lazy_import(globals(), "crescando.sql.postgres.parameter_lists", "ParameterLists")
    lazy_import(globals(), "crescando.sql.postgres.bulk_updates.translation", "BulkUpdates")
    lazy_import(globals(), "crescando.sql.postgres.diagnosis", "Diagnosis", "concerns_value")

CACHED_MAX = 1024
"""The number of translations in each cache."""
CACHED_LENGTH_MAX = 32_768
VARIANTS_MAX = 32
"""The number of translations of one shape."""

_SHARED_SAVING = 8
"""A translation that shares its tree is smaller by about this factor."""

_INSERT = re.compile(r"\b(?:insert(?:\s+or\s+\w+)?|replace)\s+into\b", re.IGNORECASE)
_BULK = re.compile(r"(?is)(?>.{0,1000}?\bupdate\b).*?\b(?:when\s|from\s*\(\s*values)")
"""Matches a statement that may suit `bulk_updates`, which others need not import."""

_log = get_logger(__name__)


class PostgresTranslator:
    """Translates statements. One instance can serve all connections."""

    def __init__(self, system: SystemCatalog | None = None) -> None:
        self._system = system
        self._exact = RecentCache[Translated](CACHED_MAX)
        self._shapes = RecentCache[list[Variant]](CACHED_MAX)

    @cached_property
    def _bulk_updates(self) -> BulkUpdates:
        return BulkUpdates(self._system)

    @cached_property
    def _parameter_lists(self) -> ParameterLists:
        return ParameterLists(self._system)

    def translate(
        self,
        text: str,
        schemas: Mapping[str, TableSchema],
        parameter_oids: Sequence[int] = (),
        parsed: Statement | None = None,
    ) -> Translated:
        """Translate one statement, or raise `PostgresError`.

        `parameter_oids` are the types that the client declared, where 0 means none. The result holds
        for the zone and the search path of the current `Clock`. `parsed` is the statement, if the caller has
        parsed but not bound it.
        """
        oids = tuple(parameter_oids)
        may_update = self._system is not None and ("UPDATE" in text or "update" in text)
        if may_update and _BULK.match(text) and (bulk := self._bulk_updates.translate(text, schemas, oids)):
            return bulk
        found = self.recall(text, schemas, oids)
        return found if isinstance(found, Translated) else self._translate(text, schemas, oids, found, parsed)

    def recall(
        self, text: str, schemas: Mapping[str, TableSchema], oids: tuple[int, ...]
    ) -> Translated | list[SplitStatement]:
        """Like `translate` for a statement of a known shape. For any other, return only its splits."""
        _, zone, _, path = CLOCK.get()
        context = oids, zone, path
        if len(text) <= CACHED_LENGTH_MAX:
            found = self._exact.get((text, context))
            if found and found.is_current(schemas):
                return found
        splits = _splits(text)
        for split in splits:
            for variant in self._shapes.get((split.shape, context)) or ():
                values = variant.lifted.values_for(split.sources)
                if values and variant.translated.is_current(schemas):
                    return _sharing(
                        variant,
                        text,
                        values,
                        partial(CLOCK.get().run, _parsed, text, schemas, oids, self._system),
                    )
        return splits

    def _translate(
        self,
        text: str,
        schemas: Mapping[str, TableSchema],
        oids: tuple[int, ...],
        splits: list[SplitStatement],
        parsed: Statement | None,
    ) -> Translated:
        _, zone, _, path = CLOCK.get()
        context = oids, zone, path
        if "\0" in text:
            raise PostgresError("22021", 'invalid byte sequence for encoding "UTF8": 0x00')
        if "$8" in text and (shared := self._parameter_lists.translate(text, schemas, oids)):
            if len(text) <= CACHED_LENGTH_MAX:
                self._exact.put((text, context), shared, n_bytes=statement_bytes(text) // _SHARED_SAVING)
            return shared
        statement = parsed or Statement(text)
        translated, template = bound_in_any_case(
            statement, schemas, partial(self._bound, schemas, oids), is_embedded=self._system is None
        )
        for warning in misread_units(statement.reader.tokens) if translated.source else ():
            _log.warning("%s", warning)  # A write has no result that could carry it.
            translated.warnings += (warning,)
        has_table = any(each and each.kind in ("table", "view") for each in translated.used.values())
        if not has_table and is_copying(schemas):  # It will get the collation of the arriving tables.
            return translated
        if template and template.is_shareable and splits:
            spans = {(x.start, x.end) for x in statement.reader.tokens if x.kind in ("number", "string")}
            split = next(each for each in splits if each.can_lift_lists(template, spans))
            known = self._shapes.get((split.shape, context)) or []
            kept = [each for each in known[: VARIANTS_MAX - 1] if each.translated.is_current(schemas)]
            variants = [Variant(translated, template, split, spans, known), *kept]
            self._shapes.put(
                (split.shape, context),
                variants,
                len(variants),
                n_bytes=len(variants) * statement_bytes(text),
            )
            if translated.kind == "query" and not translated.is_locking:
                # Planning the shared form at once spares the next statement of the shape a second plan.
                lifted = variants[0].lifted
                if values := lifted.values_for(split.sources):
                    translated = _sharing(variants[0], text, values, template.statement().build)
        if translated.kind != "ddl" and len(text) <= CACHED_LENGTH_MAX:
            self._exact.put((text, context), translated, n_bytes=statement_bytes(text))
        return translated

    def _bound(
        self, schemas: Mapping[str, TableSchema], oids: tuple[int, ...], statement: Statement
    ) -> tuple[Translated, TreeTemplate | None]:
        try:
            return statement.bound(schemas, oids, self._system)
        except PostgresError as error:
            if statement.kind in ("insert", "update", "merge") and concerns_value(error.sqlstate):
                Diagnosis(statement.text, schemas, oids, self._system).explain_literal(error)
            raise


def _sharing(
    variant: Variant, text: str, values: tuple[object, ...], build: Callable[[], Parsed]
) -> Translated:
    """Return the translation of a statement that runs as a variant. `build` returns it as written."""
    shared = variant.lifted.forms.for_values(values)
    return variant.translated.with_source(Bound(text, (shared, text), build, (shared, values)))


def _splits(text: str) -> list[SplitStatement]:
    """Return the ways to split a statement at its literals. The last one has no lists."""
    if len(text) > TEMPLATE_LENGTH_MAX and (len(text) > CACHED_LENGTH_MAX or _INSERT.search(text)):
        return []  # The rows of a long INSERT are read faster without a template.
    if not (split := SplitStatement(text, joins_lists=True)).sources:
        return []
    return [split, SplitStatement(text, joins_lists=False)] if split.has_lists else [split]


def _parsed(
    text: str, schemas: Mapping[str, TableSchema], oids: Sequence[int], system: SystemCatalog | None
) -> Parsed:
    """Bind a statement as it is written, because the shared plan has failed or does not exist."""
    translated, _ = bound_in_any_case(
        Statement(text), schemas, lambda each: each.bound(schemas, oids, system), is_embedded=system is None
    )
    return parsed_from(translated.source)
