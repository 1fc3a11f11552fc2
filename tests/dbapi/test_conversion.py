"""A directory that the dialect of 0.8.0 has filled, before and after ``crescando convert``."""

import pickle
import shlex
import shutil
import subprocess
import sys
import uuid
from contextlib import contextmanager

import pytest
import sqlalchemy as sa
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext

import crescando
from crescando.tools.cli.main import main
from tests.dbapi import old_models
from tests.dbapi.old_models import CONVERTED, KEY, VALUES, kinds, read, sites, visits
from tests.releases.checkouts import environment_of

pytestmark = pytest.mark.xdist_group("conversion")


@pytest.fixture(scope="module")
def filled(tmp_path_factory):
    folder = tmp_path_factory.mktemp("old") / "my data"
    command = [sys.executable, old_models.__file__, f"crescando:///{folder}"]
    done = subprocess.run(
        command, env=environment_of("0.8.0"), stdout=subprocess.PIPE, check=True, timeout=300
    )
    return folder, pickle.loads(done.stdout)


@pytest.fixture
def folder(filled, tmp_path):
    return shutil.copytree(filled[0], tmp_path / "my data")


@contextmanager
def connected(folder, options=""):
    engine = sa.create_engine(f"crescando:///{folder}?sync=os{options}")
    try:
        with engine.connect() as connection:
            yield connection
    finally:
        engine.dispose()


def command_of(connection, statement):
    with pytest.raises(sa.exc.ProgrammingError, match="run: crescando convert") as caught:
        connection.execute(statement)
    return shlex.split(str(caught.value.orig).partition("run: crescando ")[2])


def named_command(folder, options=""):
    with connected(folder, options) as connection:
        return command_of(connection, sites.select())


def snapshot(folder):
    with crescando.open(folder) as store:
        tables = {name: store.table(name) for name in store.tables()}
        return {
            name: (x.schema.columns, x.schema.constraints, sorted(map(repr, x.select().rows())))
            for name, x in tables.items()
        }


def test_each_column_works_or_names_the_same_command(folder):
    expected = named_command(folder)
    new = sa.Table("new", sa.MetaData(), sa.Column("site", sa.ForeignKey(sites.c.id)))
    with connected(folder) as connection:
        for name, (_, value) in VALUES.items():
            query = sa.select(kinds.c[name]).where(kinds.c.id == 1)
            if name in CONVERTED:
                assert command_of(connection, query) == expected
                assert command_of(connection, sa.select(kinds.c.id).filter_by(**{name: value})) == expected
            else:
                assert connection.scalar(query) == value
        for statement in (
            sites.insert().values(id=KEY),
            sites.update().values(token=KEY),
            sites.delete().filter_by(id=KEY),
            sa.select(sites.alias().c.id),
            sa.schema.CreateTable(new),
        ):
            assert command_of(connection, statement) == expected
        only_key = sa.Table("visits", sa.MetaData(), sa.Column("id", sa.Integer, primary_key=True))
        assert command_of(connection, only_key.insert())[-1] == "visits.id=identity"
        connection.execute(only_key.insert().values(id=9))


def test_converted_tables_have_equal_values_and_enforce_their_constraints(folder, filled, capsys):
    command = named_command(folder)
    assert main(command) == 0
    with connected(folder) as connection:
        assert read(connection) == filled[1]
        for name in set(CONVERTED) - {"json"}:
            assert connection.scalar(sa.select(kinds.c.id).filter_by(**{name: VALUES[name][1]})) == 1
        assert connection.scalar(kinds.insert().returning(kinds.c.settings)) == {"a": 2, "b": 1}
        assert connection.scalar(visits.insert().values(site=KEY).returning(visits.c.id)) == 4
        for row in ({"name": "a"}, {"quota": -1}, {"token": KEY}):
            with pytest.raises(sa.exc.IntegrityError):
                connection.execute(sites.insert().values(id=uuid.UUID(int=1), **row))
        connection.execute(sites.delete())
        assert connection.execute(visits.select()).all() == []
        [[change]] = compare_metadata(MigrationContext.configure(connection), old_models.metadata)
        assert (change[0], change[3]) == ("modify_type", "enum")
    capsys.readouterr()
    assert (main(command), capsys.readouterr().out) == (0, "nothing needs to be converted\n")


def test_violating_rows_are_reported_and_nothing_changes(folder, capsys):
    other = uuid.UUID(int=1)
    with crescando.open(folder) as store:
        store.sql("INSERT INTO sites VALUES (?, 'a', -5, NULL)", [other.hex])
        store.sql("INSERT INTO visits SELECT n, ? FROM generate_series(70, 99) AS n", [uuid.UUID(int=2).hex])
    before = snapshot(folder)
    assert main(named_command(folder)) == 2
    report = capsys.readouterr().err
    for line in (f"id = '{other}', quota = -5", f"id = '{KEY}', name = 'a'", "visits_site_fkey", "and more"):
        assert line in report
    assert snapshot(folder) == before
    assert main(named_command(folder, "&constraints=record")) == 0
    with connected(folder) as connection:
        assert connection.scalar(sa.select(sites.c.quota).filter_by(id=other)) == -5


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ("UPDATE sites SET token = 'no digits'", KEY.hex),
        ("""UPDATE "Every Type" SET "json" = '{"a": NaN}'""", "json"),
        ("""UPDATE "Every Type" SET "time" = '09:30:00.000000+02:00'""", "has a zone"),
        (f"INSERT INTO sites (id) VALUES ('{KEY}')", "sites.id=uuid"),
        ("CREATE VIEW tokens AS SELECT token FROM sites", "tokens"),
    ],
)
def test_a_value_that_cannot_be_converted_changes_nothing(folder, capsys, change, message):
    with crescando.open(folder) as store:
        store.sql(change)
    before = snapshot(folder)
    assert main(named_command(folder)) == 2
    assert message in capsys.readouterr().err
    assert snapshot(folder) == before


def test_a_uuid_that_was_stored_as_bytes_is_converted(tmp_path):
    with crescando.open(tmp_path / "db") as store:
        store.sql("CREATE TABLE t (id bytea PRIMARY KEY)")
        store.sql("INSERT INTO t VALUES (?)", [KEY.bytes])
    query = sa.Table("t", sa.MetaData(), sa.Column("id", sa.Uuid)).select().filter_by(id=KEY)
    with connected(tmp_path / "db") as connection:
        command = command_of(connection, query)
    assert main(command) == 0
    with connected(tmp_path / "db") as connection:
        assert connection.scalar(query) == KEY


def test_a_key_is_converted_with_the_columns_that_reference_it(folder, capsys):
    assert main(["convert", "--db", str(folder), "sites.id=uuid"]) == 0
    assert "converted visits.site=uuid" in capsys.readouterr().out


@pytest.mark.parametrize("argument", ["sites.id", "sites.id=text", "sites.nothing=uuid", "id=uuid"])
def test_an_invalid_argument_is_named(folder, capsys, argument):
    assert main(["convert", "--db", str(folder), argument]) == 2
    assert argument.partition("=")[0] in capsys.readouterr().err
