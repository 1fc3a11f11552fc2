"""A server that cannot look up the catalog reports the outage, never a missing object."""

import psycopg

from crescando.composition.backend.catalog import CatalogCache
from crescando.composition.backend.config import ConfigRequests
from crescando.errors import NoQuorumError

STATEMENTS = [
    "SELECT * FROM depots",
    "SELECT gate FROM flights",
    "SELECT 'a'::mood",
    "SELECT nextval('tickets')",
    "SELECT 'depots'::regclass",
    "SELECT to_regclass('depots')",
    "SELECT relname FROM pg_class",
    "SELECT has_table_privilege('clerk', 'flights', 'SELECT')",
    "EXPLAIN SELECT * FROM depots",
    "PREPARE p AS SELECT * FROM depots",
    "COPY depots FROM STDIN",
    "ANALYZE depots",
    "SET ROLE clerk",
    "SELECT set_config('role', 'clerk', false)",
    "GRANT SELECT ON flights TO clerk",
    "ALTER TABLE flights OWNER TO clerk",
    *(f"DROP {kind} IF EXISTS x" for kind in ("TABLE", "VIEW", "TYPE", "SEQUENCE", "ROLE", "DATABASE")),
]


def test_outage_is_not_a_missing_object(fresh_server, monkeypatch):
    outage, wrong = NoQuorumError("the routers are down", "no"), []
    with (
        psycopg.connect(fresh_server.conninfo, autocommit=True) as connection,
        monkeypatch.context() as patch,
    ):
        connection.execute("CREATE TABLE flights (id int PRIMARY KEY)")
        patch.setattr(CatalogCache, "current", lambda _: None)  # As with remote routers.
        patch.setattr(ConfigRequests, "fetch", lambda _, done, __: done.set_exception(outage))
        for statement in STATEMENTS:
            for is_prepared in (False, True):
                try:
                    wrong.append(
                        f"{statement}: {connection.execute(statement, prepare=is_prepared).statusmessage}"
                    )
                except psycopg.Error as error:
                    if error.sqlstate != outage.sqlstate:
                        wrong.append(f"{statement}: {error.sqlstate} {error}")
    assert not wrong, "\n".join(wrong)
