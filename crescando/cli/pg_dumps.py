"""The conventions of pg_dump: its header, its settings and its placeholders for views."""

from __future__ import annotations

import re
from collections.abc import Callable

from crescando import Session, TableSchema
from crescando.schema import dependent_views
from crescando.sql.dialects import CRESCANDO
from crescando.sql.lexicon import OPAQUE, QUOTED
from crescando.sql.parser import Parser, quote_name

SKIPPED = re.compile(r"(?is)select\s+(?:pg_catalog\.)?set_config\('search_path',\s*'(?:public)?',\s*false\)")
ON_SEQUENCE = re.compile(r"(?i)(?:create|alter|drop)\s+sequence\s|select\s+(?:pg_catalog\.)?setval\(")
"""Begins the statements that run in PostgreSQL's dialect in any script."""

_DUMP = re.compile(
    r"(?m)^(?:-- PostgreSQL database (?:cluster )?dump"
    r"|SELECT pg_catalog\.set_config\('search_path', '', false\);)\r?$"
)
_PREAMBLE = re.compile(r"(?:\s++|--.*+|\\restrict .*+|SET [^;]*+;|SELECT pg_catalog\.set_config.*+)*+")
_EXPRESSION = re.compile(
    r"(?is)^(?:select|with|update|delete|create\s+(?:or\s+replace\s+)?view)\b"
    r"|^create\s+unique\s+index\b.*(?:\(.*\(|\bwhere\b)"
    r"|^(?:create|alter)\s+table\b.*\b(?:check|select|(?<!by )default(?!\s+nextval\b))\b"
)
_VIEW = re.compile(rf"(?i)create\s+(?:or\s+replace\s+)?view\s+((?:{QUOTED}|[\w.])++)")
_PLACEHOLDER = re.compile(r"CREATE VIEW .* AS\r?\nSELECT(?:\r?\n    NULL::.* AS .*)+")


def is_pg_dump(script: str) -> bool:
    """Return whether a script begins with the comment or the settings that pg_dump writes."""
    preamble = _PREAMBLE.match(script)
    return bool(preamble and _DUMP.search(preamble[0]))


def depends_on_dialect(statement: str) -> bool:
    """Return whether a statement of a dump has expressions, whose meaning differs between the dialects."""
    return bool(_EXPRESSION.match(re.sub(OPAQUE, "_", statement)))


class Views:
    """Creates the views of a dump through `run`.

    pg_dump first declares a view that needs a primary key as a row of NULLs. That placeholder lacks the types
    that the store derives for the query, so it cannot be replaced in place.
    """

    def __init__(
        self, session: Session, schemas: Callable[[], dict[str, TableSchema]], run: Callable[[str], object]
    ) -> None:
        self._session, self._schemas, self._run = session, schemas, run
        self._created: dict[str, tuple[TableSchema, str]] = {}
        """Each view with its statement, after those that it uses."""

    def execute(self, statement: str) -> bool:
        """Run a statement if it creates a view, and return whether it did."""
        if not (head := _VIEW.match(statement)):
            return False
        name = Parser.of(head[1], CRESCANDO).relation().name
        for view, each in [(name, statement), *self._drop_placeholder(name)]:
            self._run(each)
            self._created.pop(view, None)
            if (schema := self._session.schemas().get(view)) is not None:
                self._created[view] = schema, each
        return True

    def _drop_placeholder(self, name: str) -> list[tuple[str, str]]:
        """Drop a view if it is a placeholder, and return the views that must then be created again."""
        if name not in self._created or not _PLACEHOLDER.fullmatch(self._created[name][1]):
            return []
        schemas, dropped = self._schemas(), [name]
        for each in dropped:
            dropped += [
                x.name for x in dependent_views(schemas.values(), each, None) if x.name not in dropped
            ]
        own = {
            view for view, (old, _) in self._created.items() if view in schemas and schemas[view].id == old.id
        }
        if not own.issuperset(dropped):
            return []
        self._session.sql(f"DROP VIEW {quote_name(name)} CASCADE")
        return [(view, each) for view, (_, each) in self._created.items() if view in dropped[1:]]
