"""Alembic's commands on a model that changes over several revisions."""

import io
import subprocess
import sys
from decimal import Decimal

import pytest
import sqlalchemy as sa
from alembic import command
from alembic.autogenerate import compare_metadata
from alembic.config import Config
from alembic.migration import MigrationContext
from sqlalchemy.dialects.postgresql import JSONB

from crescando.errors import ConstraintError
from tests.dbapi.test_sqlalchemy import VALUES
from tests.scale import full_only

pytestmark = pytest.mark.filterwarnings(
    "error::UserWarning", "error::sqlalchemy.exc.SAWarning", "ignore:autoincrement and existing_autoincrement"
)

URL = "crescando://"
ENV = f"""
from alembic import context

shared = context.config.attributes
if context.is_offline_mode():
    context.configure(url={URL!r}, literal_binds=True, dialect_opts={{"paramstyle": "named"}})
    with context.begin_transaction():
        context.run_migrations()
else:
    with shared["engine"].begin() as connection:
        context.configure(connection=connection, target_metadata=shared["model"], compare_server_default=True)
        context.run_migrations()
"""


def model(version):
    def since(first, *items):
        return items if version >= first else ()

    metadata = sa.MetaData(
        naming_convention={
            "uq": "uq_%(table_name)s_%(column_0_name)s",
            "fk": "fk_%(table_name)s_%(column_0_name)s",
            "ix": "ix_%(column_0_label)s",
        }
    )
    sa.Table(
        "user",
        metadata,
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("email", sa.String(50 if version < 2 else 200), nullable=False, unique=version >= 2),
        sa.Column("name", sa.Unicode(40), nullable=version < 2, index=version == 2),
        sa.Column("role", sa.Enum("admin", "guest", name="role"), server_default="guest"),
        sa.Column("joined", sa.DateTime(timezone=True), server_default=sa.func.now()),
        sa.Column("token", sa.Uuid),
        sa.Column("settings", JSONB, server_default="{}"),
        *since(2, sa.Column("active", sa.Boolean, nullable=False, server_default=sa.true())),
    )
    sa.Table(
        "order",
        metadata,
        sa.Column("id", sa.BigInteger, sa.Identity(start=100, always=version >= 3), primary_key=True),
        sa.Column("user_id", sa.Integer, *since(2, sa.ForeignKey("user.id", ondelete="CASCADE")), index=True),
        sa.Column("total", sa.Integer if version < 3 else sa.Numeric(9, 2), server_default=str(version // 2)),
        *([sa.Column("note", sa.Text)] if version < 3 else []),
        sa.CheckConstraint("total >= 0", name="positive"),
    )
    if version >= 3:
        key, user = (
            sa.Column("id", sa.Integer, primary_key=True),
            sa.Column("user_id", sa.ForeignKey("user.id")),
        )
        tag = sa.Table("tag", metadata, key, user, sa.Column("label", sa.String(9), unique=True, index=True))
        sa.Index("ix_folded", sa.func.lower(tag.c.label), tag.c.user_id.desc())
    return metadata


@pytest.fixture
def config(store, tmp_path):
    config = Config(output_buffer=io.StringIO(), stdout=io.StringIO())
    command.init(Config(tmp_path / "alembic.ini", stdout=io.StringIO()), str(tmp_path / "migrations"))
    (tmp_path / "migrations" / "env.py").write_text(ENV)
    config.set_main_option("script_location", str(tmp_path / "migrations"))
    config.attributes.update(engine=sa.create_engine(URL, connect_args={"database": store}), model=None)
    yield config
    config.attributes["engine"].dispose()


def write_revision(config, name, upgrade, downgrade="pass"):
    path = command.revision(config, rev_id=name).path
    with open(path, "a") as file:
        file.write(f"\ndef upgrade():\n    {upgrade}\n\ndef downgrade():\n    {downgrade}\n")


def rows(store, sql):
    return sorted(store.sql(sql).rows())


def test_generated_revisions_upgrade_and_downgrade(config, store):
    for version in (1, 2, 3):
        config.attributes["model"] = model(version)
        command.revision(config, autogenerate=True, rev_id=f"r{version}")
        command.upgrade(config, "head")
        command.check(config)
        store.sql("INSERT INTO \"user\" (email, name) VALUES (?, 'Ann')", [f"{version}@example.org"])
        store.sql('INSERT INTO "order" (user_id) VALUES (?)', [version])
    assert rows(store, 'SELECT * FROM "order"') == [
        (100, 1, Decimal(0)),
        (101, 2, Decimal(1)),
        (102, 3, Decimal(1)),
    ]
    store.sql('DELETE FROM "user" WHERE active AND id = 1')

    for version in (2, 1):
        command.downgrade(config, "-1")
        with config.attributes["engine"].connect() as connection:
            context = MigrationContext.configure(connection, opts={"compare_server_default": True})
            assert compare_metadata(context, model(version)) == []
            assert compare_metadata(context, model(version + 1)) != []
    assert rows(store, 'SELECT id, total, note FROM "order"') == [(101, 1, None), (102, 1, None)]
    command.downgrade(config, "base")
    assert store.tables() == ("alembic_version",)


def test_no_type_differs_from_its_reflection(config):
    kinds = [
        *(kind for kind, _ in VALUES),
        sa.VARBINARY(4),
        sa.String,
        sa.Numeric,
        sa.DOUBLE_PRECISION,
        sa.NCHAR(2),
        sa.CLOB,
    ]
    metadata = sa.MetaData()
    sa.Table("t", metadata, *(sa.Column(f"c{at}", kind) for at, kind in enumerate(kinds)))
    with config.attributes["engine"].begin() as connection:
        metadata.create_all(connection)
        assert compare_metadata(MigrationContext.configure(connection), metadata) == []


def test_a_table_of_an_earlier_release_gains_its_constraints(config, store):
    store.sql("CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT)")
    store.sql("INSERT INTO t VALUES (5, 'a')")
    config.attributes["model"] = metadata = sa.MetaData()
    key = sa.Column("id", sa.Integer, sa.Identity(), primary_key=True)
    sa.Table("t", metadata, key, sa.Column("name", sa.String(9)), sa.UniqueConstraint("name", name="u"))
    command.revision(config, autogenerate=True)
    command.upgrade(config, "head")
    command.check(config)
    assert store.sql("INSERT INTO t (name) VALUES ('b') RETURNING id").returned.rows() == [(6,)]
    with pytest.raises(ConstraintError):
        store.sql("INSERT INTO t (name) VALUES ('a')")


def test_an_autoincrement_key_keeps_its_identity(config, store):
    identity = "int GENERATED BY DEFAULT AS IDENTITY"
    store.sql(f"CREATE TABLE t (id {identity} PRIMARY KEY, n {identity})")
    metadata = sa.MetaData()
    sa.Table(
        "t",
        metadata,
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("n", sa.Integer, nullable=False),
    )
    with config.attributes["engine"].connect() as connection:
        context = MigrationContext.configure(connection, opts={"compare_server_default": True})
        [[change]] = compare_metadata(context, metadata)
    assert change[:4] == ("modify_default", None, "t", "n")


BY_HAND = """
    t = op.create_table("old", sa.Column("id", sa.Integer, primary_key=True), sa.Column("code", sa.Text))
    op.bulk_insert(t, [{"code": "7"}, {"code": "8"}])
    op.add_column("old", sa.Column("twice", sa.Integer))
    op.execute("UPDATE old SET twice = 2 * CAST(code AS INT)")
    op.execute("ALTER TABLE old ALTER COLUMN twice SET NOT NULL")
    op.rename_table("old", "new")
    with op.batch_alter_table("new") as batch:
        batch.alter_column("code", type_=sa.Integer, postgresql_using="code::int")
        batch.alter_column("code", new_column_name="n", server_default="0")
        batch.create_unique_constraint("distinct_n", ["n"])
        batch.create_check_constraint("doubled", "twice = 2 * n")
"""


@pytest.mark.parametrize("is_offline", [False, True])
def test_data_migrations_between_ddl(config, store, is_offline):
    write_revision(config, "r1", BY_HAND)
    command.upgrade(config, "head", sql=is_offline)
    for statement in config.output_buffer.getvalue().split(";\n")[:-1]:
        store.sql(statement)
    store.sql("INSERT INTO new (twice) VALUES (0)")
    assert rows(store, "SELECT * FROM new") == [(1, 7, 14), (2, 8, 16), (3, 0, 0)]
    assert [each.name for each in store.table("new").schema.enforced] == ["distinct_n", "doubled"]
    assert rows(store, "SELECT * FROM alembic_version") == [("r1",)]


def test_a_failed_revision_is_rolled_back(config, store):
    write_revision(config, "r1", "op.create_table('t', sa.Column('a', sa.Integer, unique=True))")
    command.upgrade(config, "head")
    steps = (
        "op.execute('INSERT INTO t VALUES (1)')",
        "op.add_column('t', sa.Column('b', sa.Integer))",
        "op.create_table('u', sa.Column('a', sa.Integer))",
        "op.execute('INSERT INTO t VALUES (1, 2)')",
    )
    write_revision(config, "r2", "; ".join(steps))
    with pytest.raises(sa.exc.IntegrityError):
        command.upgrade(config, "head")
    assert (rows(store, "SELECT * FROM alembic_version"), rows(store, "SELECT * FROM t")) == ([("r1",)], [])
    assert (store.tables(), store.table("t").schema.column_names) == (("alembic_version", "t"), ("a",))


def test_a_shorter_string_type_does_not_truncate(config, store):
    store.sql("CREATE TABLE t AS SELECT 'long' AS a")
    write_revision(config, "r1", "op.alter_column('t', 'a', type_=sa.String(2))")
    with pytest.raises(sa.exc.DBAPIError, match="too long"):
        command.upgrade(config, "head")


@full_only
@pytest.mark.slow
def test_alembic_is_imported_only_by_its_user():
    program = """
import sys, sqlalchemy
with sqlalchemy.create_engine("crescando://").connect() as connection:
    assert "alembic" not in sys.modules
    from alembic.migration import MigrationContext
    assert MigrationContext.configure(connection).get_current_revision() is None
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=120)
