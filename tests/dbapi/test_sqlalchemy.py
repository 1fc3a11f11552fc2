"""The dialect under SQLAlchemy Core, the ORM and pandas."""

import datetime as dt
import enum
import multiprocessing
import uuid
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import pandas as pd
import pytest
import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.dialects import postgresql, sqlite

import crescando
from crescando import dbapi
from crescando.certificates import Authority
from crescando.dbapi.dialect import CrescandoDialect
from tests.scale import quick_cover

pytestmark = pytest.mark.filterwarnings("error::sqlalchemy.exc.SAWarning", "error::crescando.dbapi.Warning")


@pytest.fixture
def engine(store):
    engine = sa.create_engine("crescando://", connect_args={"database": store}, pool_pre_ping=True)
    yield engine
    engine.dispose()


def create(engine, *items):
    table = sa.Table("t", sa.MetaData(), sa.Column("id", sa.Integer, primary_key=True), *items)
    table.create(engine)
    return table


@pytest.fixture
def t(engine):
    return create(engine, sa.Column("name", sa.String(20)))


@pytest.mark.parametrize(
    ("url", "arguments"),
    [
        ("/air?sync=os&storages=2", {"database": "air", "sync": "os", "storages": 2}),
        ("//data/air?timeout_s=1.5", {"database": "/data/air", "timeout_s": 1.5}),
        ("[::1]:1?host=127.0.0.1:2&tls=7", {"database": "crescando://[::1]:1,127.0.0.1:2", "tls": "7"}),
    ],
)
def test_urls(url, arguments):
    assert CrescandoDialect().create_connect_args(sa.make_url(f"crescando://{url}")) == ([], arguments)


@pytest.mark.parametrize(
    "url", ["me:pw@localhost:1", "localhost:1/air", "?storages=x", "?autocommit=false", "?constraints=yes"]
)
def test_invalid_urls(url):
    with pytest.raises(sa.exc.ArgumentError):
        sa.create_engine(f"crescando://{url}")


def test_memory_outlives_the_pooled_connections_but_not_the_engine():
    engine = sa.create_engine("crescando://", poolclass=sa.NullPool)
    create(engine)
    assert sa.inspect(engine).get_table_names() == ["t"]
    engine.dispose()
    assert sa.inspect(engine).get_table_names() == []
    engine.dispose()


def test_a_closed_store_is_replaced_and_dispose_releases_the_directory(tmp_path):
    engine = sa.create_engine(f"crescando:///{tmp_path}/db?sync=os")
    table = create(engine)
    with engine.connect() as connection:
        connection.connection.store.close()
        with pytest.raises(sa.exc.InterfaceError):
            connection.execute(table.select())
    with engine.begin() as connection:
        connection.execute(table.insert())
    engine.dispose()
    with crescando.open(tmp_path / "db") as store:
        assert store.sql("SELECT id FROM t").rows() == [(1,)]


Colour = enum.Enum("Colour", "red green")
VALUES = [
    (sa.Boolean, True),
    (sa.SmallInteger, -7),
    (sa.BigInteger, 2**63 - 1),
    (sa.Float, 0.1),
    (sa.Float(23), 0.5),
    (sa.Double, 1e300),
    (sa.Numeric(18, 4), Decimal("12345678901234.5678")),
    (sa.Numeric(5, 2, asdecimal=False), 1.25),
    (sa.Unicode(30), "it's 100% \\ :a ? é"),
    (sa.LargeBinary, b"\0\xff'"),
    (sa.Date, dt.date(2024, 2, 29)),
    (sa.DateTime, dt.datetime(2024, 1, 2, 3, 4, 5, 6)),
    (sa.TIMESTAMP, dt.datetime(1960, 1, 2)),
    (sa.DateTime(timezone=True), dt.datetime.fromisoformat("2024-01-02T03:04:05+02:00")),
    (sa.Time, dt.time(3, 4)),
    (sa.Uuid, uuid.UUID(int=7)),
    (sa.UUID, uuid.UUID(int=8)),
    (sa.Enum(Colour), Colour.green),
    (sa.Interval, dt.timedelta(days=-2, microseconds=1)),
    (sa.JSON, {"a": [1, None]}),
]


def test_types_round_trip_and_are_reflected(engine, store):
    columns = [sa.Column(f"c {at}%", kind) for at, (kind, _) in enumerate(VALUES)]
    table, values = create(engine, *columns), [value for _, value in VALUES]
    with engine.begin() as connection:
        connection.execute(table.insert().values((1, *values)))
        connection.execute(table.insert())
    with engine.connect() as connection:
        full, empty = connection.execute(sa.select(*columns).order_by(table.c.id))
        assert [(type(x), x) for x in full] == [(type(x), x) for x in values]
        assert set(empty) == {None}
        query = sa.select(table.c.id).where(*(x == y for x, y in zip(columns, values[:-2], strict=False)))
        assert connection.scalar(query) == 1
        literal = query.compile(engine, compile_kwargs={"literal_binds": True})
        assert connection.exec_driver_sql(str(literal)).scalar() == 1

    store.sql('ALTER TABLE t ADD "qualify" TINYINT')
    metadata = sa.MetaData()
    metadata.reflect(engine)
    assert list(metadata.tables) == ["t"]
    metadata.tables["t"].to_metadata(metadata, name="Copy").create(engine)
    copy = store.table("Copy").schema
    assert (copy.columns, copy.primary_key) == (store.table("t").schema.columns, ("id",))
    assert [sa.inspect(engine).has_table(name) for name in ("Copy", "copy", "COPY")] == [True, True, False]
    with pytest.raises(sa.exc.NoSuchTableError):
        sa.Table("missing", metadata, autoload_with=engine)


def test_core_queries_agree_with_sqlite(engine, t):
    key, name, other = t.c.id, t.c.name, t.alias()
    ordered = sa.select(t).order_by(key)
    counts = sa.select(name, sa.func.count().label("n")).group_by(name).cte()
    conditions = [
        key.in_([]),
        name.not_in([]),
        key.in_([1, 3]),
        sa.tuple_(key, name).in_([(1, "ab")]),
        sa.tuple_(key, name).in_([]),
        name.contains("%", autoescape=True),
        name.ilike("A%"),
        name.is_distinct_from("ab"),
        sa.false(),
        sa.exists().where(other.c.id == key + 1),
    ]
    queries = [
        *map(ordered.where, conditions),
        ordered.offset(1),
        ordered.limit(2).offset(1).with_for_update(),
        ordered.outerjoin(other, other.c.id == key + 1).with_for_update(of=t),
        ordered.add_columns(key / 2, key // 2, key % 2, -key, name + "x", sa.cast(key, sa.String)),
        ordered.add_columns(
            sa.case((key > 1, "big"), else_=None), sa.func.rank().over(order_by=name.nulls_last())
        ),
        ordered.outerjoin(counts, counts.c.name == name).add_columns(counts.c.n),
        sa.select((key % 2).label("odd"), sa.func.sum(key)).group_by("odd").order_by("odd"),
        sa.select(odd := key % 2, sa.func.sum(key)).group_by(odd).order_by(odd),
        sa.union(sa.select(key), sa.select(key + 1)).order_by("id"),
    ]
    peer = sa.create_engine("sqlite://")
    t.create(peer)
    with engine.connect() as ours, peer.connect() as theirs:
        for connection in (ours, theirs):
            connection.execute(t.insert(), [{"name": each} for each in ("ab", "5%", None, "ab")])
        for _ in ("uncommitted", "committed"):
            for query in queries:
                assert ours.execute(query).all() == theirs.execute(query).all(), str(query)
            ours.commit()
    peer.dispose()


def test_generated_keys(engine, store, t):
    with engine.begin() as connection:
        run = connection.execute
        assert run(t.insert()).inserted_primary_key == (1,)
        assert run(t.insert().values(id=None)).inserted_primary_key == (2,)
        assert run(t.insert().values(id=10)).inserted_primary_key == (10,)
        assert run(t.insert().returning(t), [{"name": "b"}, {"name": "a"}]).all() == [(11, "b"), (12, "a")]
        rows = run(t.insert().values([{"id": None, "name": "c"}, {"id": 20, "name": "d"}]).returning(t))
        assert sorted(rows) == [(20, "d"), (21, "c")]
    for change, key in (("DELETE FROM t", 22), ("INSERT INTO t (id) VALUES (99)", 100)):
        store.sql(change)
        with engine.begin() as connection:
            assert connection.scalar(t.insert().returning(t.c.id)) == key
    t.drop(engine)
    t.create(engine)
    with engine.begin() as connection:
        assert connection.scalar(t.insert().returning(t.c.id)) == 1


@quick_cover
@pytest.mark.parametrize(
    "supply",
    [
        lambda connection, t: connection.exec_driver_sql("INSERT INTO T (id) VALUES (3), (7)"),
        lambda connection, t: connection.execute(t.insert().from_select(["id"], sa.select(sa.literal(7)))),
        lambda connection, t: connection.execute(t.insert().values(id=sa.literal(3) + 4)),
        lambda connection, t: connection.connection.cursor().executemany(
            "INSERT INTO t (id) VALUES (?)", [(7,)]
        ),
    ],
)
@pytest.mark.parametrize(
    "key", ["GENERATED BY DEFAULT AS IDENTITY PRIMARY KEY", "GENERATED BY DEFAULT AS IDENTITY"]
)
def test_generated_keys_follow_uncommitted_rows(engine, store, supply, key):
    store.sql(f"CREATE TABLE t (name TEXT, id INT {key})")
    t = sa.Table("t", sa.MetaData(), sa.Column("id", sa.Integer, primary_key=True))
    with engine.begin() as first:
        supply(first, t)
        assert first.execute(t.insert()).inserted_primary_key == (8,)
        with engine.begin() as second:  # Must not make the first transaction conflict.
            assert second.execute(t.insert()).inserted_primary_key == (9,)


def test_many_rows_return_their_keys_in_order_or_fail_together(engine, store):
    t = create(engine, sa.Column("n", sa.Integer, unique=True))
    insert = t.insert().returning(t.c.n, t.c.id, sort_by_parameter_order=True)
    with engine.connect().execution_options(insertmanyvalues_page_size=2) as connection:
        assert connection.execute(insert, [{"n": n} for n in (9, 8, 7)]).all() == [(9, 1), (8, 2), (7, 3)]
        connection.commit()
        with pytest.raises(sa.exc.IntegrityError):
            connection.execute(insert, [{"n": n} for n in (1, 2, 9)])
    assert store.table("t").count() == 3


def test_functions_of_a_naive_parameter_have_no_zone(engine):
    noon, day = dt.datetime(2013, 1, 2, 12), dt.timedelta(days=1)
    with engine.connect() as connection:
        row = connection.execute(sa.select(sa.literal(noon) - day, sa.func.date_trunc("day", noon))).one()
    assert row == (noon - day, dt.datetime(2013, 1, 2))


def test_an_identity_that_is_always_generated(engine):
    key = sa.Column("id", sa.Integer, sa.Identity(always=True, start=-5, increment=10), primary_key=True)
    t = sa.Table("t", sa.MetaData(), key, sa.Column("n", sa.Integer, sa.Identity(start=7)))
    t.create(engine)
    with engine.begin() as connection:
        assert connection.execute(t.insert()).inserted_primary_key == (-5,)
        connection.execute(t.insert(), [{}, {}])
        with pytest.raises(sa.exc.DBAPIError, match="ALWAYS"):
            connection.execute(t.insert().values(id=99))
        assert sorted(connection.execute(t.select())) == [(-5, 7), (5, 8), (15, 9)]


@pytest.mark.parametrize("insert", [postgresql.insert, sqlite.insert])
def test_on_conflict(engine, insert):
    t = create(engine, sa.Column("name", sa.Text, unique=True), sa.Column("n", sa.Integer))
    add = insert(t).values(name="a", n=2)
    upsert = add.on_conflict_do_update(index_elements=["name"], set_={"n": t.c.n + add.excluded.n})
    with engine.begin() as connection:
        for statement in (upsert, upsert, add.on_conflict_do_nothing()):
            connection.execute(statement)
        assert connection.execute(t.select()).all() == [(1, "a", 4)]


@pytest.mark.parametrize("pre_ping", [False, True])
@pytest.mark.slow
def test_a_forked_child_replaces_inherited_connections(tmp_path, pre_ping):
    Authority.create(tmp_path, cluster="shop")
    with crescando.open() as served:
        served.sql("CREATE TABLE t AS SELECT 5 AS n")
        engine = sa.create_engine(f"{served.serve(tls=tmp_path)}?tls={tmp_path}", pool_pre_ping=pre_ping)

        def request():
            with engine.connect() as connection:
                assert connection.scalar(sa.text("SELECT n FROM t")) == 5

        def in_child():
            with pytest.raises(sa.exc.InterfaceError, match="forked process") as caught:
                held.exec_driver_sql("SELECT 1")
            assert caught.value.connection_invalidated
            held.close()
            request()
            engine.dispose()

        with engine.begin() as held:
            held.exec_driver_sql("INSERT INTO t VALUES (6)")
            request()
            for target in (request, in_child):
                child = multiprocessing.get_context("fork").Process(target=target)
                child.start()
                child.join(60)
                child.kill()
                assert child.exitcode == 0
        engine.dispose()
        assert served.table("t").count() == 2


def test_concurrent_inserts_get_distinct_keys_without_conflicts(engine, store, t):
    def insert(_):
        with engine.begin() as connection:
            return connection.execute(t.insert()).inserted_primary_key[0]

    with ThreadPoolExecutor(4) as pool:
        assert len(set(pool.map(insert, range(20)))) == store.table("t").count() == 20


def test_autocommit_ends_when_the_connection_returns_to_the_pool(engine, store, t):
    with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        connection.execute(t.insert())
    with engine.connect() as connection:
        connection.execute(t.insert())
    assert store.table("t").count() == 1


class Base(orm.DeclarativeBase):
    pass


class Shelf(Base):
    __tablename__ = "shelf"
    id: orm.Mapped[int] = orm.mapped_column("shelf no", primary_key=True)
    label: orm.Mapped[str]
    items: orm.Mapped[list[Item]] = orm.relationship(back_populates="shelf", cascade="all, delete-orphan")


class Item(Base):
    __tablename__ = "item"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    name: orm.Mapped[str | None]
    added: orm.Mapped[dt.datetime] = orm.mapped_column(default=sa.func.now())
    shelf_id: orm.Mapped[int] = orm.mapped_column(sa.ForeignKey(Shelf.id))
    shelf: orm.Mapped[Shelf] = orm.relationship(back_populates="items")


class Fridge(Shelf):
    __tablename__ = "fridge"
    id: orm.Mapped[int] = orm.mapped_column(sa.ForeignKey(Shelf.id), primary_key=True)
    degrees: orm.Mapped[int]


@pytest.fixture
def session(engine):
    Base.metadata.create_all(engine)
    with orm.Session(engine) as session:
        session.add_all([Shelf(label="A", items=[Item(name="tea"), Item(name="cup")]), Shelf(label="B")])
        session.commit()
        yield session
    Base.metadata.drop_all(engine)


def test_orm_relationships(session, store):
    cup = session.scalars(
        sa.select(Item).join(Item.shelf).where(Shelf.label == "A", Item.name == "cup")
    ).one()
    cup.name = "mug"
    shelf = session.get(Shelf, 2)  # The session holds only a weak reference.
    shelf.items.append(Item(name="pot"))
    assert session.query(Item).count() == 3
    for load in (orm.joinedload, orm.selectinload, orm.subqueryload):
        session.expire_all()
        shelves = session.scalars(sa.select(Shelf).options(load(Shelf.items))).unique()
        assert {x.label: {y.name for y in x.items} for x in shelves} == {"A": {"tea", "mug"}, "B": {"pot"}}
    session.commit()
    cup.shelf.items.remove(cup)
    session.flush()
    session.rollback()
    session.delete(cup.shelf)
    session.commit()
    assert store.sql("SELECT id, name, shelf_id FROM item").rows() == [(3, "pot", 2)]


def test_orm_bulk_statements(session):
    added = session.scalars(sa.insert(Shelf).returning(Shelf), [{"label": "C"}, {"label": "D"}])
    assert [each.id for each in added] == [3, 4]
    session.execute(sa.insert(Shelf).values([{"id": 8, "label": "E"}, {"id": 7, "label": "F"}]))
    session.execute(sa.insert(Shelf).values(id=9, label="G"))
    session.execute(sa.insert(Fridge), [{"label": "H", "degrees": 4}, {"label": "I", "degrees": 5}])
    session.execute(sa.update(Shelf), [{"id": 1, "label": "a"}, {"id": 2, "label": "b"}])
    session.commit()
    assert "".join(session.scalars(sa.select(Shelf.label).order_by(Shelf.id))) == "abCDFEGHI"
    assert session.get(Fridge, 11).degrees == 5


def test_orm_conflict(session, store):
    session.connection(execution_options={"isolation_level": "REPEATABLE READ"})
    session.get(Shelf, 1).label += "1"
    store.sql("UPDATE shelf SET label = 'Z'")
    with pytest.raises(sa.exc.OperationalError) as caught:
        session.commit()
    assert isinstance(caught.value.orig, dbapi.ConflictError)
    session.rollback()
    assert session.get(Shelf, 1).label == "Z"


def test_a_failed_replacement_by_pandas_keeps_the_old_rows(engine):
    pd.DataFrame({"a": [1]}).to_sql("t", engine, index=False)
    with pytest.raises(sa.exc.DataError, match="out of range"):
        pd.DataFrame({"a": [2, 2**40]}).to_sql("t", engine, if_exists="replace", dtype={"a": sa.Integer})
    assert pd.read_sql("t", engine).to_dict("list") == {"a": [1]}

    with engine.begin() as connection:
        sa.Table("t", sa.MetaData()).drop(connection)
        with pytest.raises(sa.exc.DataError), connection.begin_nested():
            connection.exec_driver_sql("SELECT 1 / 0")
    assert not sa.inspect(engine).has_table("t")


@pytest.mark.parametrize("options", [{}, {"method": "multi", "chunksize": 2}])
def test_pandas(engine, options):
    times = pd.to_datetime(["2024-01-02 03:04", None, "1999-12-31 00:00"])
    frame = pd.DataFrame(
        {
            "Order No": [3, 1, 2],
            "x (%)": [0.1, None, 2.0],
            "end": ["007", None, ""],
            "ok": [True, False, True],
            "naive": times,
            "aware": times.tz_localize("UTC"),
        }
    )
    assert frame.to_sql("sales", engine, **options) == 3
    for source in ("sales", "SELECT * FROM sales"):
        found = pd.read_sql(source, engine, index_col="index").sort_index().rename_axis(None)
        pd.testing.assert_frame_equal(found, frame)
    with pytest.raises(ValueError, match="already exists"):
        frame.to_sql("sales", engine)
    frame.to_sql("sales", engine, if_exists="append", **options)
    chunks = pd.read_sql("SELECT * FROM sales WHERE ok = ?", engine, params=(True,), chunksize=3)
    assert list(map(len, chunks)) == [3, 1]
    frame[["ok"]].to_sql("sales", engine, if_exists="replace", index=False, **options)
    assert pd.read_sql_table("sales", engine).shape == (3, 1)


def test_a_timedelta_is_added_as_an_interval(engine):
    events = sa.Table("events", sa.MetaData(), sa.Column("at", sa.DateTime))
    events.create(engine)
    noon = dt.datetime(2013, 1, 1, 12)
    with engine.begin() as connection:
        connection.execute(events.insert(), {"at": noon})
        # The second and third executions use the cached statements.
        for step in (dt.timedelta(days=1), dt.timedelta(hours=-3, microseconds=5), dt.timedelta()):
            query = sa.select(events.c.at + step, events.c.at - step, step + events.c.at)
            assert connection.execute(query).all() == [(noon + step, noon - step, noon + step)]


@pytest.mark.parametrize(
    ("level", "seen"), [("REPEATABLE READ", 0), ("SERIALIZABLE", 0), ("READ COMMITTED", 1)]
)
def test_isolation_level_decides_what_is_seen_and_is_reset(engine, store, t, level, seen):
    count = sa.select(sa.func.count()).select_from(t)
    with engine.connect().execution_options(isolation_level=level) as connection:
        assert connection.get_isolation_level() == level
        assert connection.scalar(count) == 0
        store.sql("INSERT INTO t VALUES (1, 'a')")
        assert connection.scalar(count) == seen
        connection.commit()
    with engine.connect() as connection:
        connection.exec_driver_sql("INSERT INTO t VALUES (3, 'c')")
        assert connection.scalar(count) == 2
        store.sql("INSERT INTO t VALUES (2, 'b')")
        assert connection.scalar(count) == 3


@pytest.mark.parametrize("locks", [False, True])
def test_concurrent_increments_all_succeed(engine, store, locks):
    t = create(engine, sa.Column("n", sa.Integer))
    store.sql("INSERT INTO t VALUES (1, 0)")

    def increment(_):
        with engine.begin() as connection:
            n = connection.scalar(sa.select(t.c.n).with_for_update()) if locks else t.c.n
            connection.execute(t.update().values(n=n + 1))

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(increment, range(80)))
    assert store.sql("SELECT n FROM t").rows() == [(80,)]


def test_a_generated_uuid_finds_its_row(engine):
    t = create(engine, sa.Column("token", sa.Uuid, server_default=sa.text("gen_random_uuid()")))
    with engine.begin() as connection:
        token = connection.scalar(t.insert().returning(t.c.token))
        assert connection.scalar(sa.select(t.c.id).filter_by(token=token)) == 1
        assert connection.scalar(sa.text("SELECT id FROM t WHERE token = :x"), {"x": token}) == 1


def test_results_without_a_type_are_decoded_as_by_psycopg(engine):
    key = uuid.UUID(int=5)
    sql = f"SELECT '{key}'::uuid, ARRAY['{key}'::uuid, NULL], '[1]'::jsonb, NULL::json, '[1]'::text"
    with engine.connect() as connection:
        assert connection.execute(sa.text(sql)).one() == (key, [key, None], [1], None, "[1]")
        assert connection.scalar(sa.select(sa.func.jsonb_build_object("a", 1))) == {"a": 1}


def test_variants_and_named_types_are_those_of_postgresql(engine):
    document = sa.JSON().with_variant(postgresql.JSONB, "postgresql")
    numbers = sa.Sequence("numbers", start=7)
    t = create(
        engine,
        sa.Column("document", document),
        sa.Column("colour", sa.Enum(Colour)),
        sa.Column("n", sa.Integer, numbers),
    )
    with engine.begin() as connection:
        connection.execute(t.insert().values(document={"b": 1, "a": 2}, colour=Colour.red))
        assert connection.scalar(sa.select(t.c.n).filter_by(document={"a": 2, "b": 1})) == 7
        with pytest.raises(sa.exc.DataError):
            connection.execute(t.insert().values(colour="blue"))
    assert [(x["name"], x["labels"]) for x in sa.inspect(engine).get_enums()] == [
        ("colour", ["red", "green"])
    ]
    t.metadata.drop_all(engine)
    assert not sa.inspect(engine).has_type("colour")
    assert not sa.inspect(engine).has_sequence("numbers")


def test_no_public_reflection_method_queries_the_catalog_of_postgresql():
    from sqlalchemy.dialects.postgresql.base import PGDialect

    inherited = {
        name
        for name, method in vars(PGDialect).items()
        if name.startswith(("get_", "has_")) and getattr(CrescandoDialect, name) is method
    }
    assert inherited == {"get_table_oid"}


def test_begin_nested_rolls_back_its_block(engine, t):
    with engine.begin() as connection:
        connection.execute(t.insert().values(id=1))
        with pytest.raises(sa.exc.IntegrityError), connection.begin_nested():  # noqa: PT012
            connection.execute(t.insert().values(id=2))
            connection.execute(t.insert().values(id=1))
        with connection.begin_nested():
            connection.execute(t.insert().values(id=3))
    with engine.connect() as connection:
        assert sorted(connection.scalars(sa.select(t.c.id))) == [1, 3]


@pytest.mark.parametrize(
    "option", [{"postgresql_where": sa.column("site") > 0}, {"sqlite_where": sa.text("site > 0")}]
)
def test_a_partial_unique_index_admits_rows_outside_its_condition(engine, option):
    table = create(engine, sa.Column("site", sa.Integer), sa.Index("one", "site", unique=True, **option))
    with engine.begin() as connection:
        connection.execute(table.insert(), [{"site": 0}, {"site": 0}, {"site": 1}])
    with pytest.raises(sa.exc.IntegrityError), engine.begin() as connection:
        connection.execute(table.insert(), {"site": 1})


@pytest.mark.parametrize("key", [sa.UniqueConstraint, lambda *x, **y: sa.Index("one", *x, unique=True, **y)])
def test_a_unique_key_can_admit_one_null(engine, key):
    table = create(engine, sa.Column("site", sa.Integer), key("site", postgresql_nulls_not_distinct=True))
    with pytest.raises(sa.exc.IntegrityError), engine.begin() as connection:
        connection.execute(table.insert(), [{"site": None}, {"site": None}])
