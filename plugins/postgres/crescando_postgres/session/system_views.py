"""The system views whose rows come from the server instead of the store."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime

from crescando.sql.postgres.zones import catalog_rows
from crescando_postgres.catalog.relations import RELATIONS, Row, rows_of
from crescando_postgres.session.settings import display_name
from crescando_postgres.session.state import SessionState


@rows_of("pg_settings", "session")
def _settings(session: SessionState) -> Iterator[Row]:
    return ({"name": display_name(x), "setting": y} for x, y in sorted(session.settings.items()))


@rows_of("pg_timezone_names", "session")
def _zones(_: SessionState) -> Iterator[Row]:
    return (dict(zip(RELATIONS["pg_timezone_names"].columns, each, strict=True)) for each in catalog_rows())


@rows_of("pg_prepared_statements", "session")
def _statements(session: SessionState) -> Iterator[Row]:
    registry = session.statements
    for name, (created_s, command) in registry.origins.copy().items():
        if plan := registry.items.get(name):
            yield {
                "name": name,
                "statement": command or plan.text,
                "prepare_time": datetime.fromtimestamp(created_s, UTC),
                "parameter_types": list(plan.parameter_oids),
                "from_sql": bool(command),
            }


@rows_of("pg_cursors", "session")
def _cursors(session: SessionState) -> Iterator[Row]:
    registry = session.portals
    for name, (created_s, command) in registry.origins.copy().items():
        if portal := registry.items.get(name):
            yield {
                "name": name,
                "statement": command or portal.plan.text,
                "is_holdable": portal.is_holdable,
                "is_binary": bool(command) and portal.formats == (1,),
                "is_scrollable": portal.can_scroll,
                "creation_time": datetime.fromtimestamp(created_s, UTC),
            }
