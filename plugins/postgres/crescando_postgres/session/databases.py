"""Which sessions use each database, and the commands that need a database without sessions.

A server holds a shared advisory lock for each database in which it has sessions, so other servers see them.
"""

import asyncio
import dataclasses
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from time import monotonic
from typing import Any

import crescando
from crescando.catalog.names import BUILT_IN_DATABASES, DATABASE_ENTRY, has_database
from crescando.catalog.namespaces import database_entry, require_database
from crescando.catalog.sources import database_named
from crescando.sql.bound import Bound
from crescando.sql.tree import Node, Parsed
from crescando_postgres.access.edits import Edit
from crescando_postgres.access.owners import new_owner, owned_by
from crescando_postgres.access.privileges import Rights, denied, of_database
from crescando_postgres.activity.peers import Peers, Signal, terminated
from crescando_postgres.advisory import key_in
from crescando_postgres.errors import PgError
from crescando_postgres.follow.progress.gate import session_defaults
from crescando_postgres.session.database_commands import EMPTY_TEMPLATES, DatabaseCommand
from crescando_postgres.session.interrupts import Interrupts
from crescando_postgres.session.settings import CUSTOM_SETTINGS_MAX, Settings

WAIT_S = 5.0
"""How long a command waits for sessions that are about to end."""

_POLL_S = 0.02

Terminate = Callable[[PgError], None]
"""Ends a session, and identifies it."""


class Databases:
    """The sessions of one server by database. All state belongs to the event loop."""

    def __init__(self, store: crescando.Session, peers: Peers) -> None:
        self._store, self._locks, self._turn = store, store.advisory_locks(), asyncio.Lock()
        self._peers = peers
        self._sessions: dict[Terminate, tuple[str, int]] = {}
        """The database of each session, and the id of its entry."""
        self._reserved: set[str] = set()

    async def resolve(self, name: str, role: str) -> tuple[str, dict[str, str]]:
        """Return the database for the name in a StartupMessage, and the settings of its source."""
        # The cached catalog lets a session start during an outage.
        schemas = self._store.schemas()
        if not has_database(schemas, name):
            schemas = await self._store.schemas_nowait()
        return session_defaults(schemas, name, role)

    async def enter(self, name: str, session: Terminate) -> dict[str, str]:
        """Register a session, and return the settings of its database. `leave` must follow in any case."""
        if name in BUILT_IN_DATABASES:
            self._sessions[session] = name, -1
            return dict(database_entry(self._store.schemas(), name).options)
        while not await self._try_lock(name, is_shared=True):
            await asyncio.sleep(_POLL_S)
        self._sessions[session] = name, -1
        require_database(schemas := await self._store.schemas_nowait(), name)
        entry = database_entry(schemas, name)
        self._sessions[session] = name, entry.id
        return dict(entry.options)

    async def leave(self, session: Terminate) -> None:
        """Forget a session that has ended."""
        if (found := self._sessions.pop(session, None)) and found[0] not in BUILT_IN_DATABASES:
            await self._unlock(found[0], is_shared=True)

    def end_orphans(self) -> None:
        """Terminate the sessions of a database that was dropped with FORCE while this server was cut off."""
        for session, (name, entry_id) in list(self._sessions.items()):
            if (
                entry_id >= 0
                and getattr(self._store.schemas().get(DATABASE_ENTRY + name), "id", -1) != entry_id
            ):
                session(terminated())

    async def _try_lock(self, name: str, *, is_shared: bool) -> bool:
        async with self._turn:
            if is_shared and name in self._reserved:
                return False
            return await self._locks.try_acquire(key_in(name, ()), shared=is_shared)

    async def _unlock(self, name: str, *, is_shared: bool) -> None:
        async with self._turn:
            await self._locks.release(key_in(name, ()), shared=is_shared)

    @asynccontextmanager
    async def _alone(
        self, name: str, n_own: int, interrupts: Interrupts, is_forced: bool
    ) -> AsyncIterator[None]:
        """Keep new sessions out of a database, and wait until only `n_own` are left."""
        while name in self._reserved:
            await interrupts.run(asyncio.sleep(_POLL_S))
        self._reserved.add(name)
        end_s, is_locked = monotonic() + WAIT_S, False
        try:
            while True:
                is_locked = is_locked or await self._try_lock(name, is_shared=False)
                sessions = [each for each, (database, _) in self._sessions.items() if database == name]
                for session in sessions if is_forced else ():
                    session(terminated())
                is_unused_elsewhere = is_locked
                if is_forced and not is_locked:
                    signal = Signal("terminate", database=name)
                    is_unused_elsewhere = not await interrupts.run(self._peers.broadcast([signal]))
                if len(sessions) <= n_own and is_unused_elsewhere:
                    break
                if monotonic() > end_s:
                    message = f'database "{name}" is being accessed by other users'
                    raise PgError("55006", message, hint="Close their connections first.")
                await interrupts.run(asyncio.sleep(_POLL_S))
            yield
        finally:
            self._reserved.remove(name)
            if is_locked:
                await self._unlock(name, is_shared=False)

    async def execute(
        self, command: DatabaseCommand, store: crescando.Session, settings: Settings, interrupts: Interrupts
    ) -> None:
        """Run a command for a session that is not in a transaction."""
        action, name, current = command.action, command.name, settings.path.database
        schemas = await interrupts.run(store.schemas_nowait())
        if action not in ("create", "drop", "rename"):
            name = database_named(schemas, name)
            command = dataclasses.replace(command, name=name)
        _authorize(command, rights := Edit(schemas, settings))
        clock = owned_by(settings.clock, new_owner(rights, command.owner))

        async def change(key: str, value: Any = None, **args: str) -> None:
            build = partial(Parsed, key, Node(key, -1, value, this=name, **args), ())
            interrupts.is_changing = True
            handle: Any = clock.run(store.sql_runner().run_or_submit, Bound(key, build, build), (), {})
            await interrupts.wait(handle)

        new = name if action == "create" else command.other
        if new in EMPTY_TEMPLATES or has_database(schemas, new):
            raise PgError("42P04", f'database "{new}" already exists')
        if action == "create" and not command.other:
            await change("create database")
        elif action == "create":
            async with self._alone(command.other, command.other == current, interrupts, False):
                await change("create database", template=command.other)
        elif not has_database(schemas, name):
            if not command.may_be_missing:
                require_database(schemas, name)
        elif action in ("drop", "rename"):
            if name == current:
                sqlstate = "55006" if action == "drop" else "0A000"
                raise PgError(sqlstate, f"cannot {action} the currently open database")
            if name in BUILT_IN_DATABASES:
                raise PgError("0A000", f'cannot {action} the built-in database "{name}"')
            async with self._alone(name, 0, interrupts, command.is_forced):
                await change("drop database" if action == "drop" else "alter database", to=new)
        elif action != "alter":
            checked = {x: y if y is None else settings.checked_default(x, y) for x, y in command.assignments}
            await change("alter database", partial(_assigned, checked))


def _authorize(command: DatabaseCommand, rights: Rights) -> None:
    if command.action in ("create", "rename"):
        rights.require_createdb(command.action)
    if has_database(rights.catalog, name := command.other if command.action == "create" else command.name):
        if command.action != "create":
            rights.require_owner(of_database(rights.catalog, name))
        elif not rights.owns(of_database(rights.catalog, name)):
            raise denied(f'to copy database "{name}"')


def _assigned(changes: dict[str, str | None], old: dict[str, str]) -> dict[str, str]:
    """Return the settings of a database after some have changed. RESET ALL has no `changes`."""
    new = {name: value for name, value in (changes and old | changes).items() if value is not None}
    if len(new) > CUSTOM_SETTINGS_MAX:
        raise PgError("54000", f"a database can have at most {CUSTOM_SETTINGS_MAX} settings")
    return new
