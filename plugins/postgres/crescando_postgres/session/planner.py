"""Translates and describes statements, and does so again after a schema change."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from itertools import zip_longest

import crescando
from crescando.errors import StatementError
from crescando_postgres.catalog import Catalog, Context
from crescando_postgres.dialect import Translator
from crescando_postgres.errors import PgError
from crescando_postgres.session.commands import Declare, parse_command
from crescando_postgres.session.interrupts import Interrupts
from crescando_postgres.session.statements import Plan, Schemas
from crescando_postgres.types import data_type_of, oid_of, oids

CACHED_PLANS = 2048

SHORT_LENGTH = 4096
"""A longer statement is translated in a thread and not cached."""

PARAMETERS_MAX = 65_535


class Shared:
    """The caches of one server."""

    def __init__(self, store: crescando.Session) -> None:
        self.translator = Translator()
        self.catalog = Catalog(store)
        self.described: dict[tuple[str, tuple[int, ...]], Plan] = {}

    def close(self) -> None:
        """Release the catalog's resources."""
        self.catalog.close()


class Planner:
    """Builds the plans of one session."""

    def __init__(
        self, store: crescando.Session, shared: Shared, interrupts: Interrupts, context: Callable[[], Context]
    ) -> None:
        self._store, self._shared, self._interrupts, self._context = store, shared, interrupts, context

    async def translate(self, text: str, declared: tuple[int, ...] = ()) -> Plan:
        """Return a plan that is not described."""
        schemas = self._store.schemas()
        try:
            if len(text) <= SHORT_LENGTH:
                return self._translate(text, declared, schemas)
            return await self._interrupts.run(asyncio.to_thread(self._translate, text, declared, schemas))
        except (PgError, StatementError):
            if not await self._has_changed(schemas):
                raise
        return await self.translate(text, declared)

    def _translate(self, text: str, declared: tuple[int, ...], schemas: Schemas) -> Plan:
        translated = self._shared.translator.translate(text, schemas, declared)
        command = parse_command(text) if translated.kind == "other" else None
        return Plan(text, declared, schemas, translated, command)

    async def _has_changed(self, schemas: Schemas) -> bool:
        """Return whether an error may be due to DDL that the cached schemas lacked."""
        self._interrupts.check()
        return await self._interrupts.run(self._store.schemas_nowait()) is not schemas

    async def prepare(self, text: str, declared: tuple[int, ...], *, is_lazy: bool = False) -> Plan:
        """Return a described plan.

        With `is_lazy`, a query without parameters is not described. Such queries often differ only in their
        literals, and a description costs far more than an execution.
        """
        cache = self._shared.described
        plan = cache.get((text, declared))
        if plan is not None and plan.schemas is self._store.schemas():
            return plan
        plan = await self.translate(text, declared)
        if is_lazy and plan.translated.kind == "query" and not (declared or plan.translated.n_parameters):
            return plan
        try:
            await self._describe(plan)
        except StatementError:
            if not await self._has_changed(plan.schemas):
                raise
            return await self.prepare(text, declared)
        if len(text) + len(declared) <= SHORT_LENGTH and (plan.parameter_oids or plan.fields or plan.command):
            if len(cache) >= CACHED_PLANS:
                del cache[next(iter(cache))]
            cache[text, declared] = plan
        return plan

    async def _describe(self, plan: Plan) -> None:
        translated = plan.translated
        if translated.n_parameters > PARAMETERS_MAX:
            raise PgError("54000", f"a statement can have at most {PARAMETERS_MAX:,} parameters")
        declared = tuple(0 if oid == oids.UNKNOWN else oid for oid in plan.declared_oids)
        known = _merged(declared, translated.parameter_oids if plan.command is None else ())
        inferred: tuple[int, ...] = ()
        fields = None
        if isinstance(plan.command, Declare):
            inferred = (await self.prepare(plan.command.text, declared, is_lazy=True)).parameter_oids
        elif translated.kind == "catalog":
            description = self._shared.catalog.describe(plan.text, known, self._context())
            inferred, fields = await self._interrupts.run(description)
        elif translated.kind in ("query", "explain") or (
            translated.kind in ("insert", "update", "delete")
            and (0 in known or "returning" in translated.sql.lower())
        ):
            types = [data_type_of(oid) for oid in known[: translated.n_parameters]]
            found = await self._interrupts.run(asyncio.to_thread(self._store.describe, translated.sql, types))
            inferred = tuple(map(oid_of, found.parameters))
            fields = translated.fields(found.columns) if found.columns else ()
        plan.parameter_oids = tuple(oid or oids.TEXT for oid in _merged(known, inferred))
        plan.fields = tuple(fields or ())

    async def renew(self, plan: Plan) -> Plan:
        """Return the plan for the current schemas. The client relies on the types that it was sent."""
        if plan.fields is None:
            return await self.translate(plan.text, plan.declared_oids)
        new = await self.prepare(plan.text, plan.parameter_oids)
        if new.fields != plan.fields:
            # Drivers recognize the routine, and prepare the statement again.
            raise PgError("0A000", "cached plan must not change result type", routine="RevalidateCachedQuery")
        return new


def _merged(first: tuple[int, ...], second: tuple[int, ...]) -> tuple[int, ...]:
    return tuple(a or b for a, b in zip_longest(first, second, fillvalue=0))
