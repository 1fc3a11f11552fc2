"""Translates and describes statements, and does so again after a schema change."""

import asyncio
from contextlib import suppress
from functools import lru_cache, partial
from itertools import zip_longest

from msgspec.structs import replace

import crescando
from crescando.client.execution.outages import MISSING_OBJECT
from crescando.common.heavy_entries import statement_bytes
from crescando.errors import CrescandoError
from crescando.sql.postgres.diagnosis import Diagnosis
from crescando.sql.postgres.resolver import NoTemporarySchemaError
from crescando.sql.postgres.statements import Statement, Translated
from crescando.sql.postgres.translator import PostgresTranslator
from crescando.sql.reader_values import UnexposedSettingError
from crescando.sql.recent import RecentCache
from crescando.sql.scripts import ScriptStatement
from crescando_postgres.access.lease import Lease
from crescando_postgres.activity.backends import Backends
from crescando_postgres.activity.peers import Peers
from crescando_postgres.activity.siblings import Siblings
from crescando_postgres.catalog import CATALOG, Snapshots
from crescando_postgres.errors import PgError, within
from crescando_postgres.follow.progress.freshness import Freshness
from crescando_postgres.follow.progress.gate import awaiting_copy, naming_omissions
from crescando_postgres.session.commands import Declare, parse_command
from crescando_postgres.session.databases import Databases
from crescando_postgres.session.interrupts import Interrupts
from crescando_postgres.session.scripts import check_script
from crescando_postgres.session.settings import Settings
from crescando_postgres.session.statements import Plan, Schemas
from crescando_postgres.turns import Turns
from crescando_postgres.types import oids

CACHED_PLANS = 2048

SHORT_LENGTH = 4096
"""A longer statement is translated in a thread and not cached."""

PARAMETERS_MAX = 65_535

_SCHEMA_DEPENDENT = ("0A", "21", "22", "23", "2B", "3F", "42", "55")
"""The classes of errors that leave no effect, and that another definition of a table could avoid."""

_cached_command = lru_cache(maxsize=256)(parse_command)


def _plan_of(text: str, schemas: Schemas, translated: Translated) -> Plan:
    if translated.kind != "other":
        return Plan(text, schemas, translated, None)
    return Plan(text, schemas, translated, (_cached_command if len(text) <= 100 else parse_command)(text))


class Shared:
    """The state that the sessions of one server share."""

    def __init__(self, store: crescando.Session) -> None:
        self.peers = Peers.of(store)
        self.databases, self.backends = Databases(store, self.peers), Backends(store)
        self.lease, self.turns, self.freshness = Lease(store), Turns(), Freshness(store)
        self.translator, self.snapshots = PostgresTranslator(CATALOG), Snapshots()
        self.prepared = RecentCache[Plan](CACHED_PLANS)
        self.siblings = Siblings(self.peers, self.backends)


class Planner:
    """Builds the plans of one session."""

    def __init__(
        self, store: crescando.Session, shared: Shared, interrupts: Interrupts, settings: Settings
    ) -> None:
        self._store, self._shared, self._interrupts = store, shared, interrupts
        self._settings = settings
        self.parsed: dict[str, Statement] = {}
        """The statements of the current script that `check_syntax` has parsed. Each can be bound once."""

    def translate_now(self, text: str) -> Plan | None:
        """Like `translate` without parameters; return None if the statement must wait or has an error."""
        if len(text) > SHORT_LENGTH:
            return None
        plan_of = self._recall if self._shared.turns.is_shared else self._plan
        try:
            plan = self._settings.clock.run(plan_of, text, (), self._store.schemas())
        except PgError:
            return None
        return None if plan is None or plan.parameter_oids else plan

    async def translate(self, text: str, declared: tuple[int, ...] = ()) -> Plan:
        """Return a plan for immediate execution."""
        if len(text) <= SHORT_LENGTH and self._shared.turns.is_shared:
            with suppress(PgError):
                if plan := self._settings.clock.run(self._recall, text, declared, self._store.schemas()):
                    return plan
            await self._shared.turns.after_others()
            self._interrupts.check()
        schemas = self._store.schemas()
        try:
            if len(text) <= SHORT_LENGTH:
                return self._translate(text, declared, schemas)
            return await self._interrupts.run(asyncio.to_thread(self._translate, text, declared, schemas))
        except UnexposedSettingError as error:
            self._settings.expose(error.setting)
        except NoTemporarySchemaError:
            self._settings.use(self._settings.path.with_temporary())
        except PgError:
            if await self.refresh() is schemas and not self._settings.follow_renames():
                store, is_superuser = self._shared.backends.store, self._settings.is_superuser()
                with awaiting_copy(schemas), naming_omissions(store, shows_reason=is_superuser):
                    raise
        return await self.translate(text, declared)

    async def check_syntax(self, source: str, statements: list[ScriptStatement]) -> None:
        """Raise the first syntax error of a query string, before any of its statements runs."""
        check = partial(
            self._settings.clock.run, check_script, statements, self._shared.translator, self._store.schemas()
        )
        self.parsed = (
            check() if len(source) <= SHORT_LENGTH else await self._interrupts.run(asyncio.to_thread(check))
        )

    async def refresh(self) -> Schemas:
        """Fetch the schemas; the cached ones may lack another server's DDL."""
        self._interrupts.check()
        fetched = self._store.schemas_nowait()
        return await (fetched if fetched.done() else self._interrupts.run(fetched))

    def _translate(self, text: str, declared: tuple[int, ...], schemas: Schemas) -> Plan:
        return self._settings.clock.run(self._plan, text, declared, schemas)

    def _plan(self, text: str, declared: tuple[int, ...], schemas: Schemas) -> Plan:
        parsed = self.parsed.pop(text, None) if self.parsed else None
        return _plan_of(text, schemas, self._shared.translator.translate(text, schemas, declared, parsed))

    def _recall(self, text: str, declared: tuple[int, ...], schemas: Schemas) -> Plan | None:
        """Like `_plan` for a statement of a known shape; return None for any other."""
        found = self._shared.translator.recall(text, schemas, declared)
        return _plan_of(text, schemas, found) if isinstance(found, Translated) else None

    def is_current(self, plan: Plan) -> bool:
        """Return whether a plan was made for the current schemas, functions, zone and path."""
        settings = self._settings
        return (
            plan.schemas is self._store.schemas()
            and plan.zone == settings.zone
            and plan.path == settings.path
            and (not plan.translated.plugin_types or plan.translated.is_current(plan.schemas))
        )

    def prepared(self, text: str, declared: tuple[int, ...]) -> Plan | None:
        """Return the result of `prepare` if it is cached."""
        plan = self._shared.prepared.get((text, declared, self._settings.zone, self._settings.path))
        if plan is None or plan.schemas is not self._store.schemas():
            return None
        return plan if not plan.translated.plugin_types or plan.translated.is_current(plan.schemas) else None

    async def prepare(self, text: str, declared: tuple[int, ...]) -> Plan:
        """Return a plan with the types of all parameters and fields. 0 declares no type."""
        if (plan := self.prepared(text, declared)) is not None:
            return plan
        given = tuple([0 if oid == oids.UNKNOWN else oid for oid in declared])
        plan = await self.translate(text, given)
        known = _merged(given, plan.parameter_oids)
        if len(known) > PARAMETERS_MAX:
            raise PgError("54000", f"a statement can have at most {PARAMETERS_MAX:,} parameters")
        if isinstance(plan.command, Declare):
            with within(text, plan.command.text):
                known = (await self.prepare(plan.command.text, given)).parameter_oids
        plan.parameter_oids, plan.is_prepared = tuple([oid or oids.TEXT for oid in known]), True
        if len(text) + len(declared) <= SHORT_LENGTH and plan.translated.kind != "ddl":
            self._shared.prepared.put(
                (text, declared, plan.zone, plan.path), plan, n_bytes=statement_bytes(text)
            )
        return plan

    async def may_be_outdated(self, plan: Plan, error: PgError) -> bool:
        """Return whether a definition that has changed since planning may have caused an error."""
        if not plan.translated.used or not error.sqlstate.startswith(_SCHEMA_DEPENDENT):
            return False
        try:
            schemas = await self.refresh()
        except CrescandoError:
            if error.sqlstate in MISSING_OBJECT:
                raise  # Only the cluster can confirm an absence.
            return False  # The statement's own error is the more useful one.
        if error.sqlstate == "42501":  # A grant can be in any entry.
            return schemas != plan.schemas
        used = plan.translated.used
        return any(_definition(schemas.get(name)) != _definition(each) for name, each in used.items())

    async def renew(self, plan: Plan) -> Plan:
        """Return the plan for the current schemas. The types of a prepared statement must not change."""
        if not plan.is_prepared:
            return await self.translate(plan.text)
        new = await self.prepare(plan.text, plan.parameter_oids)
        if _result_type(new) != _result_type(plan):
            # Drivers recognize the routine, and prepare the statement again.
            raise PgError("0A000", "cached plan must not change result type", routine="RevalidateCachedQuery")
        return new


def diagnosis(plan: Plan) -> Diagnosis:
    """Trace a statement that has failed, unless it is so long that this would stall other connections."""
    text = plan.text if len(plan.text) <= SHORT_LENGTH else ""
    return Diagnosis(text, plan.schemas, plan.parameter_oids, CATALOG)


def _definition(schema: crescando.TableSchema | None) -> crescando.TableSchema | None:
    """Omit what a lock changes, even that of DDL which failed."""
    return schema and replace(schema.unlocked(), version=0)


def _result_type(plan: Plan) -> list[tuple[str, int, int]]:
    return [(each.name, each.oid, each.typmod) for each in plan.fields]


def _merged(first: tuple[int, ...], second: tuple[int, ...]) -> tuple[int, ...]:
    return tuple([a or b for a, b in zip_longest(first, second, fillvalue=0)])
