"""The store's types through DB-API and SQLAlchemy."""

import datetime as dt
from decimal import Decimal

import pytest
import sqlalchemy as sa
from alembic.autogenerate import produce_migrations, render_python_code
from alembic.migration import MigrationContext
from sqlalchemy.dialects import postgresql

from crescando import DataType, dbapi
from crescando.dbapi.column_types import NativeTime
from tests.catalog.datatypes.values import fill, stored


@pytest.fixture
def connection(store):
    engine = sa.create_engine(
        "crescando://", creator=lambda: dbapi.connect(store), isolation_level="AUTOCOMMIT"
    )
    with engine.connect() as opened:
        yield opened
    engine.dispose()


@pytest.fixture
def table(store, connection):
    fill(store, "t")
    return sa.Table("t", sa.MetaData(), autoload_with=connection)


def test_a_reflected_table_is_copied(store, connection, table):
    copy = table.to_metadata(table.metadata, name="copy")
    copy.create(connection)
    first, *others = connection.execute(table.select().order_by("id")).mappings()
    literal = copy.insert().values(**first).compile(connection, compile_kwargs={"literal_binds": True})
    connection.exec_driver_sql(str(literal))
    connection.execute(copy.insert(), others)
    # SQL cannot declare an array of 8-bit integers.
    kinds = [DataType("int16[]") if x == DataType("int8[]") else x for x in store.table("t").select().types]
    assert list(store.table("copy").select().types) == kinds
    copied, original = (stored(store.table(name)) | {"c_int8_array": None} for name in ("copy", "t"))
    assert copied == original
    assert connection.scalar(sa.select(copy.c.id).filter_by(**others[0])) == 1


def test_alembic_renders_the_types(connection, table):
    context = MigrationContext.configure(connection)
    assert produce_migrations(context, table.metadata).upgrade_ops.is_empty()
    code = render_python_code(
        produce_migrations(context, sa.MetaData()).downgrade_ops, migration_context=context
    )
    for each in ("postgresql.TIME()", "sa.NUMERIC()", "sa.INTEGER()", "postgresql.INTERVAL()"):
        assert f"postgresql.ARRAY({each})" in code


def test_operators(connection, table):
    c, array = table.c, table.c.c_int32_array
    cases = [
        (array[1], 1),
        ((array + postgresql.array([2, c.id]))[2:3], [2, 0]),
        (array.contains([1]), True),
        (~array.contains([1, 2]), True),
        (array.contained_by([1, 2]), True),
        (array.overlap([2]), False),
        (sa.any_(array) == 1, True),
        (c.id == sa.any_(array), False),
        (c.id == sa.any_([0, 1]), True),
        (c.c_interval + c.c_interval - dt.timedelta(2), dt.timedelta(hours=4)),
        (c.c_timestamp_ntz + c.c_interval, dt.datetime(2000, 1, 2, 2)),
        (c.c_timestamp_ntz - c.c_interval, dt.datetime(1999, 12, 30, 22)),
        (c.c_time + dt.timedelta(hours=1), dt.time(13)),
        (c.c_decimal_38_0 + Decimal(10**20), Decimal(10**20 + 1)),
    ]
    for expression, expected in cases:
        assert connection.scalar(sa.select(expression).where(c.id == 0)) == expected, str(expression)


def test_generic_types_are_those_of_postgresql(store, connection):
    kinds = sa.Time, NativeTime, sa.Interval, sa.Numeric, sa.ARRAY(sa.Numeric(20, 2)), sa.DateTime
    noon = dt.datetime(2024, 1, 1, 12)
    row = dt.time(1), dt.time(2), dt.timedelta(1), Decimal("0.00042"), [Decimal("1.50")], noon
    table = sa.Table("t", sa.MetaData(), *(sa.Column(f"c{at}", kind) for at, kind in enumerate(kinds)))
    table.create(connection)
    connection.execute(table.insert().values(row))
    assert store.sql("SELECT * FROM t").rows() == connection.execute(table.select()).all() == [row]


def test_description(connection, table):
    query = "SELECT c_decimal_19_4, c_vardecimal, c_time, c_inet FROM t"
    columns = connection.exec_driver_sql(query).cursor.description
    assert [x.type_code for x in columns] == [dbapi.NUMBER, dbapi.NUMBER, dbapi.DATETIME, dbapi.STRING]
    assert (columns[0].precision, columns[0].scale) == (19, 4)
