"""Models on the columns that the SQLAlchemy dialect of 0.8.0 created for them."""

import datetime as dt
import uuid
from decimal import Decimal

import pytest
import sqlalchemy as sa
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from msgspec.structs import replace
from sqlalchemy import orm
from sqlalchemy.dialects import postgresql as pg

from crescando import ColumnDef, DataType, TableSchema

pytestmark = pytest.mark.filterwarnings("error::sqlalchemy.exc.SAWarning")

KEYS = [uuid.UUID(int=0xAB << 100 | n) for n in range(9)]
NOON, DAY = dt.datetime(2024, 1, 2, 12), dt.timedelta(days=1)
STRING = ColumnDef("x", DataType.STRING)

# The model's type, its column, a value, and the form in which 0.8.0 stored that.
COLUMNS = [
    (sa.Uuid, replace(STRING, declared="char(32)"), KEYS[0], KEYS[0].hex),
    (sa.UUID, replace(STRING, declared="uuid"), KEYS[0], KEYS[0].hex),
    (sa.Uuid(as_uuid=False), replace(STRING, declared="uuid"), str(KEYS[0]), KEYS[0].hex),
    (sa.Time, STRING, dt.time(9, 30), "09:30:00.000000"),
    (sa.JSON, STRING, {"b": 1, "a": "é"}, '{"b": 1, "a": "\\u00e9"}'),
    (sa.String(2), replace(STRING, declared="varchar(2)"), "overlong", "overlong"),
    (sa.Numeric, ColumnDef("x", DataType.decimal(18, 3)), Decimal("1.5"), Decimal("1.500")),
    (sa.DateTime, ColumnDef("x", DataType.TIMESTAMP_NTZ), NOON, NOON),
    (sa.Interval, ColumnDef("x", DataType.TIMESTAMP_NTZ), DAY, dt.datetime(1970, 1, 2)),
    (sa.Interval(native=False), ColumnDef("x", DataType.TIMESTAMP_NTZ), DAY, dt.datetime(1970, 1, 2)),
    (sa.ARRAY(sa.UUID), ColumnDef("x", DataType("string[]"), declared="uuid[]"), KEYS[:1], [KEYS[0].hex]),
    (sa.ARRAY(sa.Interval), ColumnDef("x", DataType("timestamp_ntz[]")), [DAY], [dt.datetime(1970, 1, 2)]),
]


@pytest.fixture
def connection(store):
    engine = sa.create_engine("crescando://", connect_args={"database": store})
    with engine.connect() as opened:
        yield opened
    engine.dispose()


def create(store, name, key, *others):
    return store.create_table(
        TableSchema(name, (replace(key, name="id", nullable=False), *others), "id", ("id",))
    )


@pytest.mark.parametrize(("kind", "column", "value", "stored"), COLUMNS)
def test_a_model_finds_and_writes_the_stored_form(store, connection, kind, column, value, stored):
    create(store, "t", ColumnDef("id", DataType.INT32), column).insert([{"id": 1, "x": stored}]).result()
    t = sa.Table("t", sa.MetaData(), sa.Column("id", sa.Integer, primary_key=True), sa.Column("x", kind))
    upsert = pg.insert(t).values(id=5, x=value)
    connection.execute(t.insert().values(x=value))
    connection.execute(t.insert().returning(t.c.id), [{"x": value}, {"x": None}])
    connection.execute(t.insert().values([{"x": None}, {"x": value}]))
    connection.execute(t.update().filter_by(id=4).values(x=sa.bindparam("given", value)))
    connection.execute(upsert.on_conflict_do_update(index_elements=["id"], set_={"x": upsert.excluded.x}))
    connection.commit()
    assert store.table("t").select("x").rows() == [(stored,)] * 6
    inner = t.select().subquery()
    for x in (t.c.x, inner.c.x):
        assert connection.scalars(sa.select(x).where(x == value, x.in_([value]))).all() == [value] * 6
    assert connection.scalar(sa.text("SELECT x FROM t").columns(x=kind)) == value
    assert compare_metadata(MigrationContext.configure(connection), t.metadata) == []


@pytest.mark.parametrize(("kind", "column", "value", "stored"), COLUMNS[:-2])
def test_a_query_copies_the_stored_form(store, connection, kind, column, value, stored):
    create(store, "t", ColumnDef("id", DataType.INT32), column).insert([{"id": 1, "x": stored}]).result()
    t = sa.table("t", sa.column("id"), sa.column("x", kind))
    connection.execute(t.insert().from_select(["id", "x"], sa.select(t.c.id + 1, t.c.x)))
    connection.commit()
    assert store.table("t").select("x").rows() == [(stored,)] * 2


def test_a_join_of_both_forms_of_a_uuid_is_refused(store, connection):
    create(store, "old", COLUMNS[1][1])
    store.sql("CREATE TABLE new (id uuid)")
    old, new = (sa.table(name, sa.column("id", sa.UUID)) for name in ("old", "new"))
    with pytest.raises(sa.exc.ProgrammingError, match="text = uuid"):
        connection.execute(sa.select(old).join(new, old.c.id == new.c.id))


def test_an_element_of_an_array_of_intervals(store, connection):
    kind, column, _, stored = COLUMNS[-1]
    create(store, "t", ColumnDef("id", DataType.INT32), column).insert([{"id": 1, "x": stored}]).result()
    assert connection.scalar(sa.select(sa.table("t", sa.column("x", kind)).c.x[1])) == DAY


@pytest.mark.parametrize(("kind", "column"), [each[:2] for each in COLUMNS[:2]])
def test_the_orm_on_uuid_keys(store, connection, kind, column):
    class Base(orm.DeclarativeBase):
        pass

    class Node(Base):
        __tablename__ = "node"
        id = sa.Column(kind, primary_key=True)
        x = sa.Column(sa.ForeignKey("node.id"))
        children = orm.relationship("Node")

    table = create(store, "node", column, column)
    table.insert([{"id": KEYS[0].hex, "x": None}, {"id": KEYS[1].hex, "x": KEYS[0].hex}]).result()
    with orm.Session(connection) as session:
        root = session.get(Node, KEYS[0])
        root.children += [Node(id=KEYS[2]), Node(id=KEYS[3])]
        session.delete(session.get(Node, KEYS[1]))
        session.commit()
        for load in (orm.joinedload, orm.selectinload, orm.subqueryload):
            session.expunge_all()
            found = session.get(Node, KEYS[0], options=[load(Node.children)])
            assert {each.id for each in found.children} == set(KEYS[2:4])
        with pytest.raises(sa.exc.IntegrityError):
            session.execute(sa.insert(Node).values(id=KEYS[0]))
    assert table.select("id", order_by="id").rows() == [(KEYS[n].hex,) for n in (0, 2, 3)]


@pytest.mark.parametrize(
    ("position", "change"),
    [
        (1, "uuid"),
        (3, "time USING x::time"),
        (8, "interval USING x - timestamp '1970-01-01'"),
    ],
)
def test_a_cached_statement_follows_the_conversion_of_its_column(store, connection, position, change):
    kind, column, value, stored = COLUMNS[position]
    create(store, "t", ColumnDef("id", DataType.INT32), column).insert([{"id": 1, "x": stored}]).result()
    x = sa.table("t", sa.column("x", kind)).c.x
    query = sa.select(x).where(x == value)
    assert connection.scalar(query) == value
    connection.exec_driver_sql(f"ALTER TABLE t ALTER x TYPE {change}")
    assert connection.scalar(query) == value
    connection.rollback()
    assert connection.scalar(query) == value
