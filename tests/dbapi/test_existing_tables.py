"""SQLAlchemy's models on schemas and column types that SQL has created."""

import datetime as dt
import uuid
from decimal import Decimal

import pandas as pd
import pytest
import sqlalchemy as sa
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy.dialects import postgresql as pg

import crescando
from tests.scale import quick_cover

HOUR = dt.timedelta(hours=1)
KEY = uuid.UUID(int=0xAB << 100)


@pytest.fixture(scope="module")
def own_store():
    with crescando.open(timeout_s=120) as store:
        store.sql("CREATE TYPE mood AS ENUM ('sad', 'ok')")
        store.sql("CREATE DOMAIN pause AS interval")
        yield store


@pytest.fixture
def store(own_store):
    own_store.sql("CREATE SCHEMA app")
    yield own_store
    own_store.sql('DROP SCHEMA IF EXISTS app, "Two.Words" CASCADE')
    own_store.sql("DROP TABLE IF EXISTS t, child, renamed, frame CASCADE")


@pytest.fixture
def connection(store):
    engine = sa.create_engine("crescando://", connect_args={"database": store})
    with engine.connect() as opened:
        yield opened
    engine.dispose()


def model(kind, schema="app", **options):
    columns = sa.Column("id", sa.Integer, primary_key=True), sa.Column("x", kind, **options)
    return sa.Table("t", sa.MetaData(), *columns, schema=schema)


TYPES = [
    ("interval", (sa.Interval, pg.INTERVAL), -26 * HOUR, "-1 day -2 hours"),
    ("pause", (sa.Interval,), HOUR, "1 hour"),
    ("interval[]", (sa.ARRAY(sa.Interval), pg.ARRAY(pg.INTERVAL)), [HOUR, None], "{01:00,NULL}"),
    ("time", (sa.Time, pg.TIME), dt.time(9, 30), "9:30"),
    ("time[]", (sa.ARRAY(sa.Time),), [dt.time(9, 30)], "{9:30}"),
    ("uuid", (sa.Uuid, sa.UUID), KEY, KEY),
    ("uuid", (sa.Uuid(as_uuid=False),), str(KEY), KEY),
    ("uuid[]", (sa.ARRAY(sa.Uuid),), [KEY], f"{{{KEY}}}"),
    ("jsonb", (sa.JSON, pg.JSONB), {"b": "é", "a": [1]}, '{"a":[1],"b":"é"}'),
    ("numeric", (sa.Numeric, sa.Numeric(9, 5)), Decimal("1.23456"), "1.23456"),
    ("numeric(30,4)", (sa.Numeric(30, 4),), Decimal(10**22), "1e22"),
    ("numeric(9,2)[]", (sa.ARRAY(sa.Numeric(9, 2)),), [Decimal("1.50")], "{1.5}"),
    ("inet", (pg.INET, sa.String), "10.0.0.1", "10.0.0.1"),
    ("cidr", (pg.CIDR,), "10.0.0.0/8", "10.0.0.0/8"),
    ("mood", (sa.Enum("sad", "ok"), pg.ENUM("sad", "ok", name="mood")), "ok", "ok"),
    ("mood[]", (sa.ARRAY(sa.Enum("sad", "ok")),), ["ok"], "{ok}"),
    ("char(2)", (sa.CHAR(2),), "ab", "ab"),
    ("bytea", (sa.LargeBinary, pg.BYTEA), b"a", "a"),
]


@pytest.mark.parametrize(("declared", "kinds", "value", "literal"), TYPES, ids=[x[0] for x in TYPES])
def test_a_model_reads_and_writes_the_values_of_sql(store, connection, declared, kinds, value, literal):
    store.sql(f"CREATE TABLE app.t (id serial PRIMARY KEY, x {declared})")
    store.sql(f"INSERT INTO app.t VALUES (1, '{literal}')")
    for table in map(model, kinds):
        connection.execute(table.insert().values(x=value))
        connection.execute(table.insert().returning(table.c.id), [{"x": value}, {"x": None}])
        last = connection.scalar(sa.select(sa.func.max(table.c.id)))
        connection.execute(table.update().filter_by(id=last).values(x=value))
        assert connection.scalars(sa.select(table.c.x).filter_by(x=value)).all() == [value] * 4
        assert len(connection.execute(table.select().where(table.c.x.in_([value]))).all()) == 4
        connection.commit()
        assert store.sql("SELECT count(DISTINCT x::text) FROM app.t").rows() == [(1,)]
        store.sql("DELETE FROM app.t WHERE id > 1")
    reflected = sa.Table("t", sa.MetaData(), schema="app", autoload_with=connection)
    connection.execute(reflected.insert().values(x=connection.scalar(sa.select(reflected.c.x))))
    connection.commit()
    assert store.sql("SELECT count(DISTINCT x::text) FROM app.t").rows() == [(1,)]

    created = model(kinds[-1], None)
    created.create(connection, checkfirst=True)
    assert connection.scalar(created.insert().values(x=value).returning(created.c.x)) == value


@pytest.mark.parametrize("declared", ["json", "jsonb"])
def test_json_subscripts(store, connection, declared):
    store.sql(f"CREATE TABLE app.t (id serial PRIMARY KEY, x {declared})")
    table = model(pg.JSON)
    connection.execute(table.insert().values(x={"a": [1, "b"], "c,d": True}))
    x = table.c.x
    query = sa.select(x["a"], x["a"][0].as_integer(), x["a", 1].astext, x[("c,d",)].as_boolean())
    assert connection.execute(query).all() == [([1, "b"], 1, "b", True)]
    literal = query.compile(connection, compile_kwargs={"literal_binds": True})
    assert connection.exec_driver_sql(str(literal)).all() == [([1, "b"], 1, "b", True)]


def test_jsonb_operators(connection):
    table = model(pg.JSONB)
    table.create(connection)
    connection.execute(table.insert().values(x={"a": [1, "b"], "c": True}))
    x = table.c.x
    cases = [
        (x["a"], [1, "b"]),
        (x["a"][0].as_integer() + 1, 2),
        (x["a"][1].astext, "b"),
        (x["a", 1].as_string(), "b"),
        (x["a", 1].astext, "b"),
        (x["c"].as_boolean(), True),
        (x["z"], None),
        (x.contains({"c": True, "a": [1]}), True),
        (x.contained_by({"c": True}), False),
        (x.has_key("c"), True),
        (x.concat({"a": 0}), {"a": 0, "c": True}),
    ]
    for expression, expected in cases:
        assert connection.scalar(sa.select(expression)) == expected, str(expression)


@quick_cover
@pytest.mark.parametrize("is_translated", [False, True])
@pytest.mark.parametrize("schema", ["app", "Two.Words"])
def test_a_table_in_a_schema_is_not_confused_with_its_namesake(store, connection, schema, is_translated):
    connection.execute(sa.schema.CreateSchema(schema, if_not_exists=True))
    store.sql("CREATE TABLE t AS SELECT 50 AS id, 7 AS x")
    if is_translated:
        connection.execution_options(schema_translate_map={"tenant": schema})
    table, namesake = model(sa.Integer, "tenant" if is_translated else schema), model(sa.Integer, None)
    index = sa.Index("by_x", table.c.x)
    sa.Table("child", table.metadata, sa.Column("id", sa.ForeignKey(table.c.id)))
    table.metadata.create_all(connection)
    assert connection.scalars(table.insert().returning(table.c.id), [{"x": 7}, {"x": 8}]).all() == [1, 2]
    assert connection.execute(table.insert().values(x=9)).inserted_primary_key == (3,)
    connection.execute(table.update().where(table.c.id == 2).values(x=table.c.x + 1))
    assert connection.scalar(sa.select(namesake.c.id).join(table, table.c.x == namesake.c.x)) == 50
    for other in (namesake.alias(), model(sa.Integer, "public")):
        joined = sa.select(table.c.id, other.c.id).join_from(table, other, table.c.x == other.c.x)
        assert connection.execute(joined).all() == [(1, 50)]
        assert (
            connection.execute(table.update().where(table.c.x == other.c.x).values(x=other.c.x)).rowcount == 1
        )
        copied = table.insert().from_select(["id", "x"], other.select()).returning(table.c.id)
        assert connection.scalar(copied) == 50
        assert connection.execute(table.delete().where(table.c.id.in_(sa.select(other.c.id)))).rowcount == 1
    connection.commit()
    inspector = sa.inspect(connection)
    assert [each["name"] for each in inspector.get_indexes("t", schema)] == ["by_x"]
    assert inspector.get_foreign_keys("child")[0]["referred_schema"] == schema
    index.drop(connection)
    table.metadata.drop_all(connection)
    connection.execute(sa.schema.DropSchema(schema))
    assert store.table("t").count() == 1


@pytest.mark.parametrize("schema", ["app", "public"])
def test_alembic_and_pandas_in_a_schema(store, connection, schema):
    table = model(pg.JSONB, None if schema == "public" else schema)
    table.create(connection)
    context = MigrationContext.configure(connection, opts={"include_schemas": True})
    assert compare_metadata(context, table.metadata) == []
    op = Operations(context)
    op.add_column("t", sa.Column("n", sa.Integer, index=True), schema=schema)
    op.alter_column("t", "n", type_=sa.BigInteger, server_default=None, new_column_name="m", schema=schema)
    op.drop_index(f"ix_{schema}_t_n", schema=schema)
    op.rename_table("t", "renamed", schema=schema)
    connection.commit()
    assert store.table(f"{schema}.renamed").schema.column_names == ("id", "x", "m")
    for mode in ("fail", "replace", "append"):
        pd.DataFrame({"n": [1]}).to_sql("frame", connection.engine, schema=schema, if_exists=mode)
    assert pd.read_sql_table("frame", connection.engine, schema=schema)["n"].tolist() == [1, 1]
