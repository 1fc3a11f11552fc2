"""Lets a view of a source read the session, as with ``current_user`` or ``current_setting``.

The *source* is the PostgreSQL database that a follower copies, and the *reader* is the session that queries
the view. The stored query has a marker for each such value, which is replaced when a statement is planned::

    owner = current_user                -- in the source
    owner = '<READER function user>'    -- in the catalog
    owner = 'reports'                   -- in a plan for that role

All values come from the `SearchPath`, by which plans are cached. A setting is added to that only once a view
needs it, so that sessions with different values otherwise share their plans.
"""

import re
from collections.abc import Mapping
from typing import NamedTuple

from crescando.catalog.source_objects import objects_of
from crescando.catalog.sources import SessionDefaults, mirror_entries, source_settings
from crescando.errors import PostgresError
from crescando.schema import TableSchema
from crescando.sql.clock import CLOCK
from crescando.sql.dialects import CRESCANDO
from crescando.sql.lexer import scan
from crescando.sql.printer import quoted
from crescando.sql.search_path import SearchPath

_PREFIX = "<READER "
_MARKER = re.compile(r"'<READER (function|setting|optional) ([\w.$]+)>'")


class UnexposedSettingError(PostgresError):
    """The session must add a setting to `SearchPath.exposed`, and translate the statement again."""

    def __init__(self, name: str) -> None:
        super().__init__("0A000", f'a view that reads the parameter "{name}" is not supported here')
        self.setting = name


class ReaderValue(NamedTuple):
    """A ``function``, a ``setting``, or an ``optional`` setting, which is NULL if the session lacks it."""

    kind: str
    name: str

    @property
    def marker(self) -> str:
        """The string that stands for it."""
        return f"{_PREFIX}{self.kind} {self.name}>"

    def value(self, catalog: Mapping[str, TableSchema]) -> str | None:
        """Return the value in the current session. One without settings has the source's defaults."""
        path = CLOCK.get().path
        match self:
            case ("function", "user"):
                return path.user
            case ("function", "database"):
                return path.alias or path.database
            case ("function", "schema"):
                return next(iter(current_schemas(path, catalog)), None)
        settings = source_settings(catalog, path.alias)
        defaults = settings | SessionDefaults.of(settings).values | {"session_authorization": path.user}
        return dict(path.exposed).get(self.name, defaults.get(self.name))


FUNCTIONS = {
    **dict.fromkeys(("current_user", "current_role", "user"), ReaderValue("function", "user")),
    **dict.fromkeys(("current_database", "current_catalog"), ReaderValue("function", "database")),
    "current_schema": ReaderValue("function", "schema"),
    "session_user": ReaderValue("setting", "session_authorization"),
}
"""The functions without arguments that a view can call."""


def current_schemas(
    path: SearchPath, catalog: Mapping[str, TableSchema], *, implicit: bool = False
) -> list[str]:
    """Like `SearchPath.current_schemas`, with the schemas of a source from which nothing has arrived."""
    others = {name for each in mirror_entries(catalog, path.database) for name in objects_of(each).schemas}
    listed = path.listed(implicit=implicit)
    return [each.schema for each in listed if each.schema in others or path.has(each, catalog)]


def settings_read(query: str) -> list[ReaderValue]:
    """Return the settings that a stored query reads."""
    return [ReaderValue(kind, name) for kind, name in _MARKER.findall(query) if kind != "function"]


def with_reader_values(query: str, catalog: Mapping[str, TableSchema]) -> str:
    """Return a stored query with the values of the current session."""
    if _PREFIX not in query:
        return query
    for token in reversed(list(scan(query, CRESCANDO))):
        if marker := _MARKER.fullmatch(token.text):
            value = ReaderValue(*marker.groups()).value(catalog)
            query = query[: token.start] + ("NULL" if value is None else quoted(value)) + query[token.end :]
    return query
