"""What a catalog query knows about its session."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import lru_cache

from crescando.schema import TableSchema
from crescando_postgres.catalog.builtin import NAMESPACES, OWNER, OWNER_OID, PROCEDURES
from crescando_postgres.catalog.relations import RELATIONS, Row
from crescando_postgres.catalog.snapshot import Snapshot
from crescando_postgres.catalog.standard import standard_rows

_OTHER_ROLE_OID = 16382


@dataclass(frozen=True, slots=True)
class Context:
    """The session that sends a query.

    `schemas` are those that its transaction sees, or None for the store's current ones. `set_config` receives
    the name, the value (None to reset it) and whether the change is local, after a query has succeeded.
    """

    user: str
    settings: Mapping[str, str]
    schemas: Mapping[str, TableSchema] | None = None
    pid: int = 0
    is_read_only: bool = False
    set_config: Callable[[str, str | None, bool], object] | None = None


_standard_rows = lru_cache(maxsize=1)(standard_rows)


class Scope:
    """The state of one query: what it can read, and the effects that it has requested."""

    def __init__(self, context: Context, snapshot: Snapshot) -> None:
        self.context, self.snapshot = context, snapshot
        self.settings = dict(context.settings)
        self.roles = {context.user: _OTHER_ROLE_OID, OWNER: OWNER_OID}
        self.assignments: list[tuple[str, str | None, bool]] = []
        self.sleep_s = 0.0

    def rows(self, relation: str) -> list[Row]:
        """Return the rows of a catalog relation."""
        defaults = RELATIONS[relation].defaults
        if relation == "pg_settings":
            return [defaults | {"name": x, "setting": y} for x, y in sorted(self.settings.items())]
        if relation == "pg_roles":
            login = defaults | {"rolinherit": True, "rolcanlogin": True, "rolconnlimit": -1}
            return [login | {"rolname": x, "oid": y, "rolsuper": x == OWNER} for x, y in self.roles.items()]
        if relation == "pg_user":
            return [
                defaults | {"usename": x, "usesysid": y, "usesuper": x == OWNER}
                for x, y in self.roles.items()
            ]
        is_standard = RELATIONS[relation].namespace == "information_schema"
        return (_standard_rows(self.snapshot) if is_standard else self.snapshot.rows).get(relation, [])

    def names(self, kind: str) -> Mapping[str, int]:
        """Return the OIDs by name for ``regrole``, ``regnamespace`` or ``regproc``."""
        return {"regrole": self.roles, "regnamespace": NAMESPACES, "regproc": PROCEDURES}[kind]
