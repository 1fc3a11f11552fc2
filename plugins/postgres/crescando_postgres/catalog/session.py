"""What the system relations and functions know about the session that runs a statement."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache, cached_property
from typing import Any

import crescando
from crescando.catalog.names import Namespace
from crescando.errors import DeadlineError
from crescando.schema import TableSchema
from crescando.sql.postgres import oids
from crescando.sql.postgres.inputs import parser
from crescando.sql.postgres.reflection import Definitions
from crescando.sql.routines import SystemSession
from crescando.sql.search_path import SearchPath
from crescando_postgres.access.guard import Guard
from crescando_postgres.access.privileges import Rights
from crescando_postgres.activity.tracking import LOGGED_LENGTH_MAX, MONITORING, Activity
from crescando_postgres.advisory import AdvisoryLocks
from crescando_postgres.catalog.lookup import Lookup
from crescando_postgres.catalog.relations import RELATIONS, Relation, Row
from crescando_postgres.catalog.sizes import Sizes
from crescando_postgres.catalog.snapshot import Snapshot
from crescando_postgres.catalog.visibility import visible


@dataclass(eq=False)
class Session(SystemSession):
    """The state of one statement: what it can read, and the effects that follow if it succeeds."""

    user: str
    settings: dict[str, str]
    pid: int
    take_snapshot: Callable[[], Snapshot]
    locks: AdvisoryLocks
    store: crescando.Session
    guard: Guard
    activity: Activity
    current_path: Callable[[], SearchPath]
    export_snapshot: Callable[[], str]
    assignments: list[tuple[str, str | None, bool]] = field(default_factory=list)
    """The name of each setting to change, its value (None to reset it) and whether the change is local."""
    sleep_s: float = 0.0
    waits: list[Callable[[], Awaitable[None]]] = field(default_factory=list)
    """The acquisitions and releases of advisory locks."""

    @property
    def is_urgent(self) -> bool:
        """See `SystemSession.is_urgent`."""
        return bool(MONITORING.search(self.activity.query, 0, LOGGED_LENGTH_MAX))

    @property
    def path(self) -> SearchPath:
        return self.current_path()

    @cached_property
    def snapshot(self) -> Snapshot:
        """The catalog. It is taken at the first use, when the query has fetched the current schemas."""
        return self.take_snapshot()

    @cached_property
    def lookup(self) -> Lookup:
        return Lookup(self.snapshot, self.path, self.roles)

    @cached_property
    def definitions(self) -> Definitions:
        return Definitions(self.snapshot.schemas, self.lookup.entry_name)

    @cached_property
    def sizes(self) -> Sizes:
        return Sizes(self.store)

    @cached_property
    def counters(self) -> Mapping[tuple[int, int], tuple[int, bool]]:
        """``last_value`` and ``is_called`` by `Sequence.key`, for the sequences that have been used."""
        dispatcher = self.store._dispatcher
        try:
            return dispatcher.backend.sequences.counter_states().result(dispatcher.timeout_s)
        except TimeoutError:
            raise DeadlineError("the store did not report the values of its sequences in time") from None

    @cached_property
    def foreign_schemas(self) -> dict[str, int]:
        """The OIDs of the temporary schemas of other sessions, by name."""
        every = self.snapshot.namespaces.items()
        return {x: y for x, y in every if Namespace(schema=x).is_temporary and x != self.path.temporary}

    @cached_property
    def rights(self) -> Rights:
        return Rights(self.snapshot.schemas, self.guard.role)

    @property
    def roles(self) -> dict[str, int]:
        """The OIDs by name."""
        return {name: each.oid for name, each in self.rights.roles.by_name.items()}

    def columns(
        self, relation: TableSchema, names: Sequence[str], equal: Mapping[str, int | str]
    ) -> list[list[Any]]:
        """See `SystemSession.columns`."""
        own = RELATIONS[relation.name.partition(".")[2]]
        rows = self._with_alias(own, self._gathered(own)) if self.path.alias else self._gathered(own)
        for name, wanted in equal.items():
            rows = [x for x in rows if (value := x.get(name)) == wanted or type(value) is not type(wanted)]
        return [self._values(own, rows, name) for name in names]

    def _with_alias(self, relation: Relation, rows: list[Row]) -> list[Row]:
        """Show the database under the name by which the session has connected."""
        names = [x for x in relation.columns if x in ("datname", "catalog_name") or x.endswith("_catalog")]
        own, alias = self.path.database, self.path.alias
        if relation.name == "pg_database":  # The alias can be the name of an unused built-in database.
            rows = [row for row in rows if row["datname"] != alias]
        return [row | {x: alias for x in names if row.get(x) == own} for row in rows] if names else rows

    def _values(self, own: Relation, rows: list[Row], name: str) -> list[Any]:
        default = own.defaults[name]
        values = [row.get(name, default) for row in rows]
        if any(map(callable, values)):
            values = [each(self) if callable(each) else each for each in values]
        if own.columns[name].endswith("vector"):
            return [x if x is None else " ".join(map(str, x)) for x in values]
        return values

    def _gathered(self, relation: Relation) -> list[Row]:
        rows = _constant_rows(relation.name) + self.snapshot.rows(relation) + relation.rows("session", self)
        if relation.namespace == "information_schema" and self.path.role:
            rows = visible(relation.name, rows, self.rights, self.snapshot)
        if relation.namespace == "information_schema" and self.foreign_schemas:
            columns = [each for each in relation.columns if each.endswith("_schema")]
            return [row for row in rows if not any(row.get(each) in self.foreign_schemas for each in columns)]
        return rows

    def oid_of(self, name: str, kind: str) -> int:
        """See `SystemSession.oid_of`."""
        if name.isascii() and name.isdecimal():
            return int(parser(oids.OID)(name))
        return 0 if name == "-" else self.lookup.required(name, kind)

    def name_of(self, oid: int, kind: str) -> str:
        """See `SystemSession.name_of`."""
        return self.lookup.name_of(oid, kind)


@cache
def _constant_rows(relation: str) -> list[Row]:
    return RELATIONS[relation].rows("constant")
