"""What the system relations and functions know about the session that runs a statement."""

from __future__ import annotations

import re
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from functools import cached_property, lru_cache
from typing import Any

from crescando.engine.functions.formatting import quote_ident
from crescando.schema import TableSchema
from crescando.sql.dialects import POSTGRES
from crescando.sql.lexer import scan
from crescando.sql.postgres.zones import catalog_rows
from crescando.sql.routines import SystemSession
from crescando_postgres.advisory import AdvisoryLocks
from crescando_postgres.catalog import builtin
from crescando_postgres.catalog.builtin import NAMESPACES, OWNER, OWNER_OID, PROCEDURES
from crescando_postgres.catalog.relations import RELATIONS, Row
from crescando_postgres.catalog.snapshot import Snapshot
from crescando_postgres.catalog.standard import standard_rows
from crescando_postgres.errors import PgError

_OTHER_ROLE_OID = 16382

_MISSING = {
    "regclass": ("42P01", "relation"),
    "regnamespace": ("3F000", "schema"),
    "regproc": ("42883", "function"),
}

_standard_rows = lru_cache(maxsize=1)(standard_rows)


class Snapshots:
    """The latest snapshots of a server. It is thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._recent: deque[Snapshot] = deque(maxlen=4)

    def of(self, schemas: Mapping[str, TableSchema], database: str = "") -> Snapshot:
        """Return the snapshot of these schemas. Building one is too slow for the event loop."""
        with self._lock:
            found = next((x for x in self._recent if x.schemas is schemas or x.schemas == schemas), None)
            if found:
                self._recent.remove(found)
            self._recent.appendleft(found or Snapshot(schemas))
            return self._recent[0]


@dataclass(eq=False)
class Session(SystemSession):
    """The state of one statement: what it can read, and the effects that follow if it succeeds."""

    user: str
    settings: dict[str, str]
    pid: int
    is_read_only: bool
    take_snapshot: Callable[[], Snapshot]
    locks: AdvisoryLocks
    store: Any = None
    executor: Any = None
    assignments: list[tuple[str, str | None, bool]] = field(default_factory=list)
    """The name of each setting to change, its value (None to reset it) and whether the change is local."""
    sleep_s: float = 0.0
    waits: list[Callable[[], Awaitable[None]]] = field(default_factory=list)
    """The acquisitions and releases of advisory locks."""

    @cached_property
    def snapshot(self) -> Snapshot:
        """The catalog. It is taken at the first use, when the query has fetched the current schemas."""
        return self.take_snapshot()

    @cached_property
    def _zones(self) -> list[Row]:
        names = RELATIONS["pg_timezone_names"].columns
        return [dict(zip(names, each, strict=True)) for each in catalog_rows()]

    @property
    def roles(self) -> dict[str, int]:
        """The OIDs by name."""
        return {self.user: _OTHER_ROLE_OID, OWNER: OWNER_OID}

    def column(self, relation: TableSchema, name: str) -> list[Any]:
        """See `SystemSession.column`."""
        own = RELATIONS[relation.name.partition(".")[2]]
        values, kind = [row[name] for row in self._rows(own.name)], own.columns[name]
        if kind.endswith("vector"):
            return [x if x is None else " ".join(map(str, x)) for x in values]
        return values

    def _rows(self, relation: str) -> list[Row]:
        defaults = RELATIONS[relation].defaults
        if relation == "pg_settings":
            return [defaults | {"name": x, "setting": y} for x, y in sorted(self.settings.items())]
        if relation == "pg_timezone_names":
            return self._zones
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

    def find_oid(self, name: str, kind: str) -> int | None:
        """Return the OID of the object that a possibly qualified SQL name denotes, or None."""
        if kind == "regtype":
            plain = re.sub(r"\([\d, ]*\)|^pg_catalog\.", "", name.strip().lower())
            found = builtin.type_named(" ".join(plain.split()).replace(" [", "["))
            return found.oid if found else self._defined_type(name)
        parts = list(scan(name, POSTGRES))
        is_name = all(x.kind in ("word", "quoted") for x in parts[::2]) and all(
            x.value == "." for x in parts[1::2]
        )
        if not is_name or len(parts) % 2 == 0:
            raise PgError("42602", "invalid name syntax")
        *qualifiers, last = (each.value for each in parts[::2])
        if kind != "regclass":
            return self._names(kind).get(last)
        keys = ((NAMESPACES.get(each, 0), last) for each in qualifiers[-1:] or ("pg_catalog", "public"))
        return next(filter(None, map(self.snapshot.oids.get, keys)), None)

    def _defined_type(self, name: str) -> int | None:
        parts = [each.value for each in scan(name, POSTGRES)]
        parts = parts[2:] if parts[:2] == ["public", "."] else parts
        for each in self.snapshot.types.values():
            if parts in ([each.name], [each.name, "[", "]"]):
                return (each.array or None) if parts[1:] else each.oid
        return None

    def oid_of(self, name: str, kind: str) -> int:
        """See `SystemSession.oid_of`."""
        if (oid := int(name) if name.isdecimal() else self.find_oid(name, kind)) is None:
            code, noun = _MISSING.get(kind, ("42704", kind.removeprefix("reg")))
            raise PgError(code, f'{noun} "{name[:200]}" does not exist')
        return oid

    def name_of(self, oid: int, kind: str) -> str:
        """See `SystemSession.name_of`."""
        if kind == "regtype" and oid in builtin.TYPES_BY_OID:
            return builtin.format_type(oid)
        if kind == "regtype" and oid in self.snapshot.types:
            return builtin.format_type(oid, None, self.snapshot.types)
        if kind == "regclass" and (row := self.snapshot.relations.get(oid)):
            is_hidden: bool = row["relnamespace"] == NAMESPACES["information_schema"]
            return "information_schema." * is_hidden + quote_ident(row["relname"])
        names = {} if kind in ("regclass", "regtype") else self._names(kind)
        return next((quote_ident(x) for x, y in names.items() if y == oid), str(oid or "-"))

    def _names(self, kind: str) -> Mapping[str, int]:
        """Return the OIDs by name for ``regrole``, ``regnamespace`` or ``regproc``."""
        return {"regrole": self.roles, "regnamespace": NAMESPACES, "regproc": PROCEDURES}[kind]
