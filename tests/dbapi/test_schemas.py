"""Constraints, defaults, indexes and views through SQLAlchemy."""

import datetime as dt

import pytest
import sqlalchemy as sa

from crescando import dbapi

pytestmark = pytest.mark.filterwarnings("error::sqlalchemy.exc.SAWarning", "error::crescando.dbapi.Warning")


@pytest.fixture
def enforcing(store):
    engine = sa.create_engine("crescando://", connect_args={"database": store})
    yield engine
    engine.dispose()


@pytest.fixture
def recording(store):
    engine = sa.create_engine("crescando://?constraints=record", connect_args={"database": store})
    yield engine
    engine.dispose()


def table(*items):
    return sa.Table("t", sa.MetaData(), sa.Column("id", sa.Integer, primary_key=True), *items)


def constrained():
    return table(
        sa.Column("a", sa.Integer, sa.CheckConstraint("a > 0"), unique=True),
        sa.Column("b", sa.ForeignKey("t.id", ondelete="SET NULL", use_alter=True, name="up")),
        sa.Column("c", sa.String(9), unique=True, index=True),
        sa.Column("d", sa.Integer, index=True),
        sa.CheckConstraint("d < 10", name="small"),
    )


VIOLATIONS = [{"a": 1}, {"a": 0}, {"b": 99}, {"c": "x"}, {"d": 10}]


def test_constraints_are_enforced_by_default(enforcing):
    t = constrained()
    t.metadata.create_all(enforcing)
    with enforcing.begin() as connection:
        connection.execute(t.insert(), {"a": 1, "c": "x"})
        for row in VIOLATIONS:
            with pytest.raises(sa.exc.IntegrityError):
                connection.execute(t.insert(), row)
        connection.execute(t.insert(), {"id": 50, "b": 1})
        connection.execute(t.delete().where(t.c.id == 1))
        assert connection.execute(sa.select(t.c.id, t.c.b)).all() == [(50, None)]


def test_constraints_are_only_recorded_on_request(recording, enforcing, store):
    t = constrained()
    with pytest.warns(dbapi.UnenforcedConstraintWarning, match="constraints=record") as caught:
        t.metadata.create_all(recording)
    assert len(caught) == len(store.table("t").schema.constraints) == len(VIOLATIONS)
    with recording.begin() as connection:
        for row in ({"a": 1, "c": "x"}, *VIOLATIONS):
            connection.execute(t.insert(), row)

    before = set(store.table("t").schema.constraints)
    reflected = sa.Table("t", sa.MetaData(), autoload_with=enforcing)
    reflected.drop(enforcing)
    reflected.create(enforcing)
    assert set(store.table("t").schema.constraints) == before


@pytest.mark.parametrize(
    "constraint",
    [
        lambda **kw: sa.UniqueConstraint("a", **kw),
        lambda **kw: sa.Index("distinct_a", "a", unique=True, **kw),
        lambda **kw: sa.CheckConstraint("a > 0", **kw),
        lambda **kw: sa.ForeignKeyConstraint(["a"], ["t.id"], **kw),
    ],
)
def test_a_write_is_refused_while_a_constraint_of_its_model_is_only_recorded(enforcing, store, constraint):
    accepting = table(sa.Column("a", sa.Integer), constraint(crescando_enforced=False))
    t = table(sa.Column("a", sa.Integer), constraint())
    accepting.create(enforcing)
    with enforcing.begin() as connection:
        for statement in (t.insert(), t.update().values(a=1), t.delete()):
            with pytest.raises(sa.exc.ProgrammingError, match=r"not enforced.*run: crescando convert"):
                connection.execute(statement)
        for other in (accepting, sa.Table("t", sa.MetaData(), autoload_with=connection)):
            connection.execute(other.insert())
        assert len(connection.execute(t.select()).all()) == 2
        [stored] = store.table("t").schema.constraints
        connection.exec_driver_sql(f"ALTER TABLE t ALTER CONSTRAINT {stored.name} ENFORCED")
        connection.execute(t.insert())


def test_a_constraint_can_override_the_url(recording, store):
    table(
        sa.Column("a", sa.Integer),
        sa.UniqueConstraint("a", name="on", crescando_enforced=True),
        sa.CheckConstraint("a > 0", name="off", crescando_enforced=False),
    ).create(recording)
    assert {x.name: x.is_enforced for x in store.table("t").schema.constraints} == {"on": True, "off": False}


def test_what_cannot_be_recorded_is_skipped_unless_enforced(recording, enforcing, store):
    t = table(
        sa.Column("a", sa.Text, unique=True),
        sa.ForeignKeyConstraint(["id"], ["t.id"], match="PARTIAL"),
    )
    index = sa.Index("folded", sa.func.lower(t.c.a), unique=True)
    with pytest.raises(sa.exc.DBAPIError, match="MATCH PARTIAL"):
        t.create(enforcing)
    with pytest.warns(dbapi.UnenforcedConstraintWarning) as caught:
        t.create(recording)
    assert any("is skipped" in str(x.message) and "MATCH PARTIAL" in str(x.message) for x in caught)
    assert [each.name for each in store.table("t").schema.constraints if each.name != "folded"] == ["t_a_key"]
    for _ in range(2):
        index.drop(recording)
    with pytest.warns(dbapi.UnenforcedConstraintWarning), pytest.raises(sa.exc.DBAPIError, match="exists"):
        t.create(recording)


def test_a_skipped_index_does_not_disturb_a_transaction(recording, store):
    t = table(sa.Column("a", sa.Integer))
    t.create(recording)
    with recording.begin() as connection:
        connection.execute(t.select())
        sa.Index("first", t.c.a).create(connection)
        with pytest.warns(dbapi.UnenforcedConstraintWarning, match="already has"):
            sa.Index("first", t.c.a).create(connection)
        connection.execute(t.insert())
        sa.Index("second", t.c.a).create(connection)
    assert store.table("t").count() == 1
    assert [each.name for each in store.table("t").schema.indexes] == ["first", "second"]


@pytest.mark.parametrize("key", ["serial", "int GENERATED ALWAYS AS IDENTITY"])
@pytest.mark.parametrize("is_committed", [False, True])
def test_reflection_and_keys_follow_the_transactions_own_ddl(enforcing, store, key, is_committed):
    with enforcing.connect() as connection:
        connection.exec_driver_sql(f"CREATE TABLE old (id {key} PRIMARY KEY)")
        t = sa.Table("old", sa.MetaData(), autoload_with=connection)
        assert connection.scalars(t.insert().returning(t.c.id), [{}, {}]).all() == [1, 2]
        assert not sa.inspect(enforcing).has_table("old")
        connection.exec_driver_sql("ALTER TABLE old RENAME TO t")
        connection.exec_driver_sql("ALTER TABLE t ADD n int DEFAULT 5")
        assert sa.inspect(connection).get_table_names() == ["t"]
        t = sa.Table("t", sa.MetaData(), autoload_with=connection)
        assert connection.execute(t.insert().returning(t), [{}, {}]).all() == [(3, 5), (4, 5)]
        if is_committed:
            connection.commit()
            assert connection.execute(t.insert()).inserted_primary_key == (5,)
    assert sa.inspect(enforcing).get_table_names() == ["t"] * is_committed


def test_reflected_expressions_can_be_declared_again(enforcing, store):
    store.sql(
        "CREATE TABLE t (a int CHECK (a::text LIKE '1%'), b text DEFAULT concat('x', NULL), "
        "c float GENERATED ALWAYS AS (a * 1.5) STORED)"
    )
    reflected = sa.Table("t", sa.MetaData(), autoload_with=enforcing)
    with enforcing.begin() as connection:
        reflected.drop(connection)
        reflected.create(connection)
        assert connection.execute(reflected.insert().values(a=1).returning(reflected)).one() == (1, "x", 1.5)
        with pytest.raises(sa.exc.IntegrityError), connection.begin_nested():
            connection.execute(reflected.insert().values(a=2))


def test_reflection_follows_the_search_path(enforcing):
    t = table()
    t.create(enforcing)
    with enforcing.connect() as connection:
        connection.exec_driver_sql("CREATE SCHEMA tenant")
        connection.exec_driver_sql("SET LOCAL search_path = tenant")
        assert not sa.inspect(connection).has_table("t")
        t.metadata.create_all(connection)
        assert [sa.inspect(connection).get_table_names(x) for x in (None, "tenant")] == [["t"], ["t"]]


def test_tables_that_refer_to_each_other(enforcing, store):
    metadata = sa.MetaData()
    for name, other in ("ab", "ba"):
        key = sa.Column("id", sa.Integer, primary_key=True)
        sa.Table(
            name, metadata, key, sa.Column("other", sa.ForeignKey(f"{other}.id", name=f"{name}_{other}"))
        )
    metadata.create_all(enforcing)
    assert [len(store.table(name).schema.enforced) for name in "ab"] == [1, 1]
    metadata.drop_all(enforcing)
    assert store.tables() == ()


def test_server_defaults(recording):
    t = table(
        sa.Column("state", sa.String(9), server_default="it's", nullable=False),
        sa.Column("n", sa.Integer, server_default="3"),
        sa.Column("ok", sa.Boolean, server_default=sa.true()),
        sa.Column("at", sa.DateTime, server_default=sa.func.now()),
    )
    t.create(recording)
    with recording.begin() as connection:
        *values, at = connection.execute(t.insert().returning(t)).one()
    assert values == [1, "it's", 3, True]
    assert abs(at.replace(tzinfo=dt.UTC) - dt.datetime.now(dt.UTC)) < dt.timedelta(hours=1)


@pytest.mark.parametrize("schema", [None, "public"])
def test_reflection(enforcing, store, schema):
    t = constrained()
    t.append_column(sa.Column("e", sa.CHAR(2), server_default="no"))
    sa.Index("mixed", t.c.a.desc(), sa.func.lower(t.c.c))
    t.metadata.create_all(enforcing)
    store.sql("CREATE VIEW v AS SELECT id, c FROM t")
    inspector = sa.inspect(enforcing)

    columns = {each["name"]: each for each in inspector.get_columns("t", schema)}
    assert [str(columns[name]["type"]) for name in "ce"] == ["VARCHAR(9)", "CHAR(2)"]
    assert columns["e"]["default"] == "'no'::bpchar"
    assert (columns["id"]["autoincrement"], columns["id"]["default"]) == (True, None)
    assert inspector.get_pk_constraint("t", schema)["constrained_columns"] == ["id"]
    [unique] = inspector.get_unique_constraints("t", schema)
    assert (unique["name"], unique["column_names"]) == ("t_a_key", ["a"])
    check = inspector.get_check_constraints("t", schema)[0]
    assert (check["name"], check["sqltext"]) == ("small", "d < 10")
    [key] = inspector.get_foreign_keys("t", schema)
    assert (key["name"], key["referred_columns"], key["options"]) == ("up", ["id"], {"ondelete": "SET NULL"})
    unique, plain, mixed = inspector.get_indexes("t", schema)
    assert (unique["unique"], plain["unique"], plain["column_names"]) == (True, False, ["d"])
    assert (mixed["expressions"], mixed["column_sorting"]) == (["a", "lower(c::text)"], {"a": ("desc",)})
    assert [inspector.has_index("t", name, schema) for name in ("mixed", "up")] == [True, False]

    assert (inspector.get_table_names(schema), inspector.get_view_names(schema)) == (["t"], ["v"])
    assert inspector.get_view_definition("v", schema).startswith("SELECT")
    assert not inspector.has_table("t", "other")
    with enforcing.begin() as connection:
        view, stored = (sa.Table(x, sa.MetaData(), schema=schema, autoload_with=connection) for x in "vt")
        connection.execute(stored.insert(), {"c": "x"})
        connection.execute(stored.update().where(stored.c.id == 1).values(c=stored.c.c + "y"))
        assert connection.execute(view.select()).all() == [(1, "xy")]
