"""Caches the translations of one-row forms, and builds the lists with which each execution runs them."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from secrets import randbits
from typing import Any, NamedTuple

from msgspec.structs import replace

from crescando.catalog import sequences
from crescando.compute.expressions.row_hash import hash_each
from crescando.errors import PostgresError
from crescando.schema import TableSchema
from crescando.sql.bound import parsed_from
from crescando.sql.clock import CLOCK
from crescando.sql.constant import StoredList
from crescando.sql.postgres.bound_values import is_draw
from crescando.sql.postgres.bulk_updates.cells import (
    INTEGERS,
    TypedCells,
    UnsuitedError,
    check_range,
    storing,
)
from crescando.sql.postgres.bulk_updates.condensing import OneRowForm
from crescando.sql.postgres.bulk_updates.rewriting import Rewrite
from crescando.sql.postgres.statements import Statement, Translated
from crescando.sql.postgres.system import SystemCatalog
from crescando.sql.recent import RecentCache

CACHED_MAX = 256
FORM_LENGTH_MAX = 32_768

_NEED_QUERY = frozenset({"routine", "default", "select"})
"""A write with one of these nodes may run as a query, which cannot have a ``lookup``."""


class _Shared(NamedTuple):
    """What the statements of one one-row form share. `oids` are the types of the parameters of that."""

    translated: Translated
    oids: tuple[int, ...]
    rewrite: Rewrite
    stores: Sequence[Callable[[Any], Any] | None]
    """For each lookup, the result of `storing`."""


class BulkUpdates:
    """Translates the bulk updates of all connections."""

    def __init__(self, system: SystemCatalog | None) -> None:
        self._system, self._shared = system, RecentCache[_Shared](CACHED_MAX)

    def translate(
        self, text: str, schemas: Mapping[str, TableSchema], declared: tuple[int, ...]
    ) -> Translated | None:
        """Return None for any other statement, and for one with an error."""
        try:
            return self._translate(OneRowForm(text), schemas, declared)
        except UnsuitedError, PostgresError:
            return None

    def _translate(
        self, form: OneRowForm, schemas: Mapping[str, TableSchema], declared: tuple[int, ...]
    ) -> Translated:
        typed = [TypedCells(each, declared) for each in form.cells]
        shared = self._shared_for(form, schemas, tuple([each.oid for each in typed]))
        parameter_oids, constants = [0] * form.n_parameters, list[Any]()
        indexes = [
            each.read(oid, parameter_oids, constants) for each, oid in zip(typed, shared.oids, strict=True)
        ]
        if not all(parameter_oids) or len(declared) > form.n_parameters:
            raise UnsuitedError  # It does not use a parameter.
        if (distinct := shared.rewrite.distinct) is not None:
            keys = {constants[at - form.n_parameters] for at in indexes[distinct] if at >= form.n_parameters}
            if len(keys) < len(indexes[distinct]):
                raise UnsuitedError
        checks = [partial(_to_lists, shared, indexes, constants), *shared.translated.checks]
        return replace(
            shared.translated, parameter_oids=tuple(parameter_oids), checks=checks, is_direct=False
        )

    def _shared_for(
        self, form: OneRowForm, schemas: Mapping[str, TableSchema], oids: tuple[int, ...]
    ) -> _Shared:
        if len(form.text) > FORM_LENGTH_MAX:
            raise UnsuitedError
        _, zone, _, path = CLOCK.get()
        key = form.text, frozenset(form.lists), oids, zone, path
        if (shared := self._shared.get(key)) is None or not shared.translated.is_current(schemas):
            self._shared.put(key, shared := self._bound(form, schemas, oids))
        return shared

    def _bound(self, form: OneRowForm, schemas: Mapping[str, TableSchema], oids: tuple[int, ...]) -> _Shared:
        one_row, _ = Statement(form.text).bound(schemas, oids, self._system)
        statement = Statement(form.text)
        rewrite = Rewrite(statement._body, form.lists, one_row.parameter_oids)
        translated, _ = statement.bound(schemas, rewrite.oids, self._system)
        if translated.outputs != one_row.outputs or not is_one_request(translated, schemas):
            raise UnsuitedError
        stores = [storing(one_row.parameter_oids[each.values], each.length) for each in rewrite.lookups]
        return _Shared(translated, one_row.parameter_oids, rewrite, stores)


def is_one_request(translated: Translated, schemas: Mapping[str, TableSchema]) -> bool:
    """Return whether storage evaluates the whole write, with the parameters as they are."""
    if translated.derived or translated.specialized or translated.reads_session:
        return False
    if translated.plugin_types or translated.mirrors or schemas[translated.target].view:
        return False
    return not any(
        each.key in _NEED_QUERY
        or is_draw(each)
        or (each.key == "function" and each.this in sequences.FUNCTIONS)
        for each in parsed_from(translated.source).tree.walk()
    )


def _to_lists(
    shared: _Shared, indexes: Sequence[Sequence[int]], constants: Sequence[Any], parameters: list[Any]
) -> None:
    """Replace the client's parameters by those of the rewritten statement; see `Translated.checks`."""
    rewrite, value_at = shared.rewrite, [*parameters, *constants].__getitem__
    columns = [list(map(value_at, each)) for each in indexes]
    for column, oid in zip(columns, shared.oids, strict=True):
        check_range(column, oid)
    parameters[:] = [each if at in rewrite.arrays else each[0] for at, each in enumerate(columns)]
    for lookup, store in zip(rewrite.lookups, shared.stores, strict=True):
        # The first entry of a key counts. A lookup yields NULL for a key that it lacks.
        first = dict(zip(reversed(columns[lookup.keys]), reversed(columns[lookup.values]), strict=True))
        found = {key: value for key, value in first.items() if key is not None and value is not None}
        seed = randbits(63)
        is_hashed = found and shared.oids[lookup.keys] not in INTEGERS
        keys = hash_each(seed, list(zip(found, strict=True))) if is_hashed else found
        parameters += (
            seed,
            StoredList(keys),
            StoredList(map(store, found.values()) if store else found.values()),
        )
