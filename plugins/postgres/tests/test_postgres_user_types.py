"""Enums, domains and the columns of other types through the server: DDL, catalogs, drivers, two servers."""

import asyncio
import enum
from pathlib import Path

import asyncpg
import psycopg
import pytest
import sqlalchemy as sa
from psycopg.types.enum import EnumInfo, register_enum
from test_postgres_catalog import alchemy, connect, needs_psql, psql, rows
from test_postgres_dialect import ours, referee  # noqa: F401
from test_postgres_two_servers import pair, servers  # noqa: F401

from tests.scale import quick_cases

SCHEMA = """
CREATE TYPE "Rating" AS ENUM ('G', 'R', 'NC-17');
CREATE DOMAIN released AS integer DEFAULT 2000 CHECK (VALUE >= 1901);
CREATE DOMAIN title AS varchar(20) NOT NULL;
CREATE TABLE film (
    id integer PRIMARY KEY, rating "Rating" DEFAULT 'G' CHECK (rating < 'NC-17'),
    others "Rating"[] DEFAULT '{R}',
    made released, name title DEFAULT 'none', cost numeric DEFAULT 1.50, gross numeric(30,4) DEFAULT 0,
    features varchar(9)[] DEFAULT '{}', starts time(3) DEFAULT '20:15:00', runs interval(2), host inet,
    pause interval DEFAULT '1 day', seen timestamptz(3) DEFAULT now(), tags text[] DEFAULT '{a,b}'
)"""
DESCRIBED = """data_type, udt_schema, udt_name, domain_name, character_maximum_length, numeric_precision,
numeric_scale, datetime_precision"""


def outcome(connection, statement):
    try:
        result = connection.execute(statement).pgresult
    except psycopg.Error as error:
        return error.sqlstate
    cells = [[result.get_value(i, n) for n in range(result.nfields)] for i in range(result.ntuples)]
    return result.command_status, cells


def test_a_migration_has_the_same_outcomes(ours, referee):  # noqa: F811
    for each in Path(__file__).with_name("postgres_user_types.sql").read_text().splitlines():
        assert outcome(ours, each) == outcome(referee, each), each


@pytest.fixture(scope="module")
def both(ours, referee):  # noqa: F811
    for each in (ours, referee):
        each.execute(SCHEMA)
    parts = ("host", "port", "dbname", "user", "password")
    return [" ".join(f"{x}='{getattr(each.info, x)}'" for x in parts) for each in (ours, referee)]


@quick_cases(every=2)
@needs_psql
@pytest.mark.parametrize(
    "command",
    [
        r"\d film",
        r'\dT+ "Rating"',
        r"\dD (released|title)",
        "SELECT count(*) FROM pg_class WHERE relname LIKE '%Rating'",
        r"\df regexp_like",
        f"SELECT {DESCRIBED}, is_nullable FROM information_schema.columns WHERE table_name = 'film' "
        "ORDER BY ordinal_position",
        f"SELECT {DESCRIBED}, domain_default FROM information_schema.domains WHERE domain_name = 'released'",
        "SELECT typname, typtype, typcategory, typlen, typalign, typstorage, typinput, typelem::regtype "
        "FROM pg_type WHERE oid IN (SELECT atttypid FROM pg_attribute WHERE attrelid = 'film'::regclass "
        "AND attnum > 0) ORDER BY 1",
        "SELECT oprresult::regtype FROM pg_operator WHERE oprname = '->>' AND oprleft = 'jsonb'::regtype",
        "SELECT utc_offset, is_dst FROM pg_timezone_names WHERE name = 'Asia/Kolkata'",
    ],
)
def test_psql_shows_the_same(both, command):
    shown, expected = (psql(each, r"\a", command) for each in both)
    owner = psql(both[1], r"\a", r"\t", "SELECT current_user").split()[-1]
    assert shown == expected.replace(f"|{owner}|", "|crescando|")


def test_sqlalchemy_reflects_the_same(both):
    def reflected(conninfo):
        inspector = sa.inspect(alchemy(conninfo))
        return repr(inspector.get_columns("film")), inspector.get_enums()

    assert reflected(both[0]) == reflected(both[1])


Level = enum.Enum("Level", "low high")


def test_drivers_map_an_enum(fresh_server):
    metadata, engine = sa.MetaData(), alchemy(fresh_server.conninfo)
    table = sa.Table(
        "t", metadata, sa.Column("one", sa.Enum(Level)), sa.Column("many", sa.ARRAY(sa.Enum(Level)))
    )
    metadata.create_all(engine)
    metadata.create_all(engine)
    with engine.begin() as connection:
        connection.execute(table.insert(), [{"one": each, "many": [each]} for each in Level])
        assert connection.execute(table.select().where(table.c.one > Level.low)).all() == [
            (Level.high, [Level.high])
        ]
    query = "SELECT * FROM t WHERE one < $1 AND one = ANY ($2)"
    with connect(fresh_server.conninfo) as db:
        register_enum(EnumInfo.fetch(db, "level"), db, Level)
        assert db.execute(query, (Level.high, list(Level)), binary=True).fetchall() == [
            (Level.low, [Level.low])
        ]
        for line in ("no\t{}\n", "low\t{no}\n"):
            with (
                pytest.raises(psycopg.errors.InvalidTextRepresentation),
                db.cursor().copy("COPY t FROM STDIN") as copy,
            ):
                copy.write(line)
        for test, value in (("= $1", "no"), ("= ANY ($1)", "{no}")):
            with pytest.raises(psycopg.errors.InvalidTextRepresentation):
                rows(db, f"SELECT * FROM t WHERE one {test}", value)

    async def fetch():
        connection = await asyncpg.connect(fresh_server.url)
        try:
            await connection.copy_records_to_table("t", records=[("low", None)])
            return await connection.fetch(query + " ORDER BY many", "high", ["low"])
        finally:
            await connection.close()

    assert list(map(tuple, asyncio.run(fetch()))) == [("low", ["low"]), ("low", None)]
    metadata.drop_all(engine)
    assert not sa.inspect(engine).get_enums()


@pytest.mark.parametrize(
    ("statement", "expected"),
    [
        ("SELECT min(v)::text FROM t", "new"),
        ("SELECT v::text FROM t WHERE v = 'new'", "new"),
        ("SELECT v::text FROM t WHERE v = $1", "new"),
        ("INSERT INTO t VALUES (3, $1) RETURNING v::text", "new"),
        ("UPDATE t SET v = $1 WHERE id = 1 RETURNING v::text", "new"),
        ("SELECT enum_range(NULL::e)::text", "{new,a}"),
    ],
)
def test_a_second_server_sees_a_new_label(pair, statement, expected):  # noqa: F811
    first, second = pair
    first.execute(
        "DROP TYPE IF EXISTS e; CREATE TYPE e AS ENUM ('a'); CREATE TABLE t (id int PRIMARY KEY, v e)"
    )
    second.execute("INSERT INTO t VALUES (1, 'a')")
    first.execute("ALTER TYPE e ADD VALUE 'new' BEFORE 'a'")
    first.execute("INSERT INTO t VALUES (2, 'new')")
    assert rows(second, statement, *["new"] * ("$1" in statement)) == [(expected,)]
