"""The system views and functions whose results come from the server instead of the store."""

from collections.abc import Iterator
from datetime import UTC, datetime
from functools import partial

from crescando.sql.postgres.zones import catalog_rows
from crescando_postgres.catalog.overloads import FUNCTIONS
from crescando_postgres.catalog.relations import RELATIONS, Row, rows_of
from crescando_postgres.session.settings import display_name, in_base_unit
from crescando_postgres.session.state import SessionState


def _address_part(is_server: bool, part: int, session: SessionState) -> str | int | None:
    backend = session.backends.get(session.pid)
    return None if backend is None else (backend.server_address if is_server else backend.address)[part]


FUNCTIONS.add("inet_client_addr", "-> inet", partial(_address_part, False, 0))
FUNCTIONS.add("inet_client_port", "-> int4", partial(_address_part, False, 1))
FUNCTIONS.add("inet_server_addr", "-> inet", partial(_address_part, True, 0))
FUNCTIONS.add("inet_server_port", "-> int4", partial(_address_part, True, 1))


@rows_of("pg_settings", "session")
def _settings(session: SessionState) -> Iterator[Row]:
    for name, value in sorted(session.settings.items()):
        setting, unit = in_base_unit(name, value)
        yield {"name": display_name(name), "setting": setting, "unit": unit}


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
