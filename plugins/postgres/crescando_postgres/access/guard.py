"""Enforces the privileges of one session.

The built-in logins have the role 0, and bypass it, except that the read-only one is held to what a source
restricts.
"""

from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING

from msgspec.structs import replace

import crescando
from crescando.catalog.constraints import ForeignKey
from crescando.catalog.names import local_name_of
from crescando.catalog.sequences import counter_key, find_sequence, sequences_of
from crescando.errors import TableChangedError
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.parser.copy import Copy
from crescando.sql.postgres.statements import Translated
from crescando.sql.recent import RecentCache
from crescando_postgres.access.checks import COMPUTED_CALLS, SEQUENCE_CALLS, Check
from crescando_postgres.access.privileges import Rights, denied, of_database, of_entry, of_sequence
from crescando_postgres.access.roles import MAIN, READ_ONLY, Catalog, roles_of
from crescando_postgres.auth import READ_ONLY_USER, USER
from crescando_postgres.copy.tables import find_table
from crescando_postgres.errors import PgDeadlockError, PgError, concurrent_ddl

if TYPE_CHECKING:
    from crescando_postgres.session.settings import Settings

Definitions = Mapping[str, TableSchema | None]

_APPROVALS_MAX = 1024


class _SequenceRights(Rights):
    """Caches the checks that every insert with a sequence repeats."""

    def __init__(self, catalog: Catalog, oid: int) -> None:
        super().__init__(catalog, oid)
        self._calls: set[tuple[str, str]] = set()
        self._counters: dict[tuple[int, int], bool] = {}

    def may_call(self, function: str, name: str) -> bool:
        if (function, name) not in self._calls:
            sequence = find_sequence(self.catalog, name)
            if sequence is None or not self.has(of_sequence(sequence), SEQUENCE_CALLS[function]):
                return False
            self._calls.add((function, name))
        return True

    def may_set(self, counter: tuple[int, int]) -> bool:
        if counter not in self._counters:
            found = next((x for x in sequences_of(self.catalog.values()) if x.key == counter), None)
            # The catalog lacks a sequence that the committing transaction has created.
            self._counters[counter] = found is None or self.has(of_sequence(found), SEQUENCE_CALLS["setval"])
        return self._counters[counter]


class Guard:
    """`store` is the session's, and `root` the server's, which is never in a transaction."""

    def __init__(self, store: crescando.Session, root: crescando.Session, settings: Settings) -> None:
        self._store, self._root, self._settings = store, root, settings
        self._latest: tuple[Catalog, Catalog, Rights] | None = None
        self._approvals: RecentCache[tuple[Definitions, Definitions]] = RecentCache(_APPROVALS_MAX)
        """By the identity of `Translated.used`, which statements share if only their literals differ."""
        self._named_by: Rights | None = None
        """Those for which the session has last updated the names of its roles."""
        self._written = ""
        self._sequence_rights: _SequenceRights | None = None
        settings.assume, settings.authorize_session = self._assume, self._authorize_session
        if settings.user not in (USER, READ_ONLY_USER):
            role = roles_of(store.schemas()).required(settings.user, "28000")
            if role.oid != settings.login:
                raise PgError("28000", f'role "{role.name}" was dropped or renamed during the login')
            if not role.login:
                raise PgError("28000", f'role "{role.name}" is not permitted to log in')
        current = store.sql_runner().current_values
        current.authorize, current.may_advance = self._check_call, self._may_advance

    def connect(self, database: str) -> dict[str, str]:
        """Check the CONNECT privilege, and return the login's settings."""
        if not self._settings.login:
            return {}
        rights = Rights(self._store.schemas(), self._settings.login)
        if not (rights.groups and rights.has(of_database(rights.catalog, database), "c")):
            raise denied(f'for database "{database}"')
        return dict(rights.roles.by_oid[rights.oid].settings)

    def _assume(self, name: str) -> int:
        """Authorize SET ROLE, and return the value for `SearchPath.role`."""
        roles, settings = self.rights.roles, self._settings
        if settings.user != READ_ONLY_USER:
            oid = roles.required(name, "22023").oid
            if oid != READ_ONLY and roles.has(settings.session_role or MAIN, oid, is_inherited=False):
                return 0 if oid == MAIN else oid
        raise denied(f'to set role "{name:.100}"')

    def _authorize_session(self, name: str) -> int:
        """Like `_assume`, for SET SESSION AUTHORIZATION, which depends on the login alone."""
        roles = self.rights.roles
        oid = roles.required(name, "22023").oid
        if oid != self.login and (oid == READ_ONLY or not roles.is_superuser(self.login)):
            raise denied(f'to set session authorization "{name}"')
        return 0 if oid == MAIN else oid

    @property
    def login(self) -> int:
        """The OID of the role that has logged in."""
        return self._settings.login or (READ_ONLY if self._settings.user == READ_ONLY_USER else MAIN)

    @property
    def role(self) -> int:
        """The OID of the current role."""
        return self._settings.path.role or (READ_ONLY if self._settings.user == READ_ONLY_USER else MAIN)

    @property
    def rights(self) -> Rights:
        """The privileges of the current role."""
        own, committed, latest = self._store.schemas(), self._root.schemas(), self._latest
        oid = self.role
        if latest is None or latest[0] is not own or latest[1] is not committed or latest[2].oid != oid:
            self._approvals = RecentCache(_APPROVALS_MAX)
            latest = self._latest = own, committed, Rights(_with_current_access(own, committed), oid)
        return latest[2]

    def applies_to(self, translated: Translated) -> bool:
        """Return whether a statement needs `approve`."""
        if self._settings.user != READ_ONLY_USER:
            return bool(self._settings.path.role)
        return bool(translated.calls_source) or any(
            x and (x.options or x.view) for x in translated.used.values()
        )

    def approve(self, translated: Translated) -> Definitions:
        """Raise unless the role may run a statement; return the definitions with which alone it may."""
        rights, used, self._written = self.rights, translated.used, translated.target
        if rights is not self._named_by:
            self._named_by = rights
            if self._settings.follow_renames():
                raise TableChangedError  # The plan can depend on the name, through "$user" or a view.
        if approval := self._approvals.get(id(used)):
            return approval[1]
        if rights.is_superuser:
            return used
        assert self._latest is not None
        own, check = self._latest[0], Check(rights)
        if any(own.get(name) != each for name, each in used.items()):
            raise TableChangedError
        check.statement(translated)
        further = {name: own.get(name) for name in check.consulted - used.keys()}
        approved = {**used, **further} if further else used
        self._approvals.put(id(used), (used, approved))
        return approved

    def _check_call(self, function: str, name: str) -> None:
        """Check a call in a worker."""
        is_checked = self._settings.path.role and function in COMPUTED_CALLS
        if is_checked and not self._on_sequences().may_call(function, name):
            raise denied(f"for sequence {local_name_of(name, self._store.schemas()):.200}")

    def _may_advance(self, table: TableSchema, column: ColumnDef) -> bool:
        """A supplied key has the effect of ``setval``, so it needs the same privilege."""
        return not self._settings.path.role or self._on_sequences().may_set(counter_key(table, column))

    def _on_sequences(self) -> _SequenceRights:
        catalog, role, cached = self._store.schemas(), self.role, self._sequence_rights
        if cached is None or cached.catalog is not catalog or cached.oid != role:
            cached = self._sequence_rights = _SequenceRights(catalog, role)
        return cached

    async def start_copy(self, copy: Copy, start: Callable[[], Awaitable[None]]) -> None:
        """Authorize a COPY FROM, and start it. The name must keep its meaning meanwhile."""
        if not (path := self._settings.path).role:
            await start()
            return
        table, columns = await find_table(self._store, copy, path)
        rights, self._written = self.rights, table.name
        rights.require_schema(table.namespace)
        rights.require(of_entry(rights.catalog.get(table.name, table)), "a")
        supplied = columns if copy.default is None else []
        Check(rights).defaults(table, {each.name for each in table.columns if each not in supplied})
        await start()
        if (await find_table(self._store, copy, path))[0] != table:
            raise concurrent_ddl()

    def redact(self, error: PgError) -> None:
        """Omit from an error the statements and the values of tables that the role cannot read."""
        if isinstance(error, PgDeadlockError):
            roles = roles_of(self.rights.catalog)
            error.describe(lambda waiter: roles.may_see(self.role, waiter.role or MAIN))
        if not self._settings.path.role or not error.sqlstate.startswith(("22", "23")):
            return
        rights = self.rights
        if (table := rights.catalog.get(error.table or self._written)) is None:
            return
        tables = [table]
        if error.message.startswith("update or delete"):  # The key is that of the referenced row.
            keys = (x for x in table.constraints if isinstance(x, ForeignKey) and x.name == error.constraint)
            tables = [rights.catalog.get(each.table, table) for each in keys]
        if not all(rights.has(of_entry(each), "r") for each in tables):
            error.detail = ""


def _with_current_access(own: Catalog, committed: Catalog) -> Catalog:
    """Let a revocation also reach a transaction that sees the definitions of its snapshot."""
    if own == committed:
        return own
    newer = {each.id: each for each in committed.values()}
    return {
        name: replace(x, owner=new.owner, acls=new.acls, options=new.options)
        if (new := newer.get(x.id, x)).version > x.version
        else x
        for name, x in own.items()
    }
