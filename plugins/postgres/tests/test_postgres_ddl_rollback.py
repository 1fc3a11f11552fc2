"""Random transactions of DDL, writes and savepoints, compared with PostgreSQL."""

import random
from contextlib import ExitStack, contextmanager

import psycopg
import pytest
from crescando_postgres import ServerThread
from test_postgres_dialect import referee  # noqa: F401

import crescando
from crescando import dbapi
from crescando.client.transactions.drafts.draft import Draft
from tests.scale import full_only, scaled

TABLES, VIEWS, COLUMNS = ("t", "u", "w"), ("v", "x"), ("a", "b", "c")
WRITES = [
    *["INSERT INTO {t} (id, {a}) VALUES ({k}, {n})"] * 3,
    "INSERT INTO {t} (id, {a}, {b}) VALUES ({k}, {n}, {k}), ({k} + 6, {k}, {n})",
    "INSERT INTO {t} (id, {a}) VALUES ({k}, {n}) ON CONFLICT (id) DO UPDATE SET {a} = 1",
    "INSERT INTO {t} (id, {a}) SELECT i, {k} FROM generate_series(1000 * {k}, 1000 * {k} + 299) i",
    "UPDATE {t} SET {a} = id + {n} WHERE id = {k}",
    "UPDATE {t} SET {a} = id WHERE {a} IS NULL",
    "DELETE FROM {t} WHERE id = {k}",
    "DELETE FROM {t} WHERE id > 3 * {k}",
    "SELECT * FROM {t} WHERE id = {k}",
    "SELECT count(*), count(p.{a}) FROM {t} p JOIN {u} q ON p.id = q.id",
]
DDL = [
    *["CREATE TABLE {t} (id int PRIMARY KEY, {a} int, {b} int)"] * 2,
    "CREATE TABLE {t} (id int, {a} int NOT NULL CONSTRAINT {new} REFERENCES {u} ON DELETE CASCADE)",
    "CREATE TABLE {t} AS SELECT * FROM {u}",
    "DROP TABLE {t} CASCADE",
    "TRUNCATE {t} CASCADE",
    "LOCK {t}",
    *["ALTER TABLE {t} RENAME TO {u}", "ALTER TABLE {t} ADD {a} int"] * 2,
    "ALTER TABLE {t} RENAME {a} TO {b}",
    "ALTER TABLE {t} ADD {a} int NOT NULL DEFAULT {k}",
    "ALTER TABLE {t} DROP {a} CASCADE",
    "ALTER TABLE {t} ALTER {a} TYPE bigint",
    "ALTER TABLE {t} ALTER {a} SET NOT NULL",
    "ALTER TABLE {t} ALTER {a} DROP NOT NULL",
    "ALTER TABLE {t} ALTER {a} SET DEFAULT {n}",
    "ALTER TABLE {t} ADD CONSTRAINT {new} UNIQUE ({a})",
    "ALTER TABLE {t} ADD CONSTRAINT {new} CHECK ({a} <> {k})",
    "ALTER TABLE {t} ADD CONSTRAINT {new} FOREIGN KEY ({a}) REFERENCES {u} ON DELETE CASCADE",
    "CREATE INDEX {new} ON {t} ({a})",
    "CREATE VIEW {v} AS SELECT id, {a} FROM {t}",
    "DROP VIEW {v}",
]


def outcome(connection, statement):
    """Return the columns and rows, or the class of the error; a row can violate several constraints."""
    try:
        cursor = connection.execute(statement)
    except (psycopg.Error, dbapi.Error) as error:
        if error.sqlstate[:2] not in ("23", "42", "2B", "0A"):
            raise
        return error.sqlstate[:2]
    return cursor.description and ([x[0] for x in cursor.description], sorted(cursor.fetchall(), key=repr))


def contents(connection, names):
    return {name: outcome(connection, f"SELECT * FROM {name}") for name in names}


def relations(connection):
    query = "SELECT table_name FROM information_schema.tables WHERE table_schema = 'public'"
    return [name for (name,) in outcome(connection, query)[1] if name in TABLES + VIEWS]


class Comparison:
    def __init__(self, seed, theirs, ours, observer):
        self.random, self.theirs, self.ours, self.observer = random.Random(seed), theirs, ours, observer
        self.n_names = 0

    def both(self, statement):
        print(f"{statement};")
        assert outcome(self.ours, statement) == outcome(self.theirs, statement), statement

    def statement(self):
        """Run a statement that PostgreSQL accepts, or that violates a constraint."""
        draw, self.n_names = self.random, self.n_names + 1
        while True:
            (t, u), (a, b) = draw.sample(TABLES, 2), draw.sample(COLUMNS, 2)
            values = {"k": draw.randint(1, 6), "n": draw.choice((1, 2, 3, "NULL")), "v": draw.choice(VIEWS)}
            template = draw.choice(draw.choice((WRITES, DDL)))
            statement = template.format(t=t, u=u, a=a, b=b, new=f"n{self.n_names}", **values)
            self.theirs.execute("SAVEPOINT trial")
            expected = outcome(self.theirs, statement)
            self.theirs.execute("ROLLBACK TO trial; RELEASE trial")
            if not isinstance(expected, str):
                return self.both(statement)
            if expected == "23":
                return list(map(self.both, ("SAVEPOINT e", statement, "ROLLBACK TO e", "RELEASE e")))

    def state(self):
        expected = contents(self.theirs, relations(self.theirs))
        assert contents(self.ours, relations(self.ours)) == expected
        return expected

    def transaction(self):
        draw, depth, committed = self.random, 0, self.state()
        self.both(draw.choice(("BEGIN", "BEGIN", "BEGIN ISOLATION LEVEL REPEATABLE READ")))
        for _ in range(draw.randint(2, 24)):
            self.statement()
            if (choice := draw.random()) < 0.2:
                self.both(f"SAVEPOINT s{(depth := depth + 1)}")
            elif choice < 0.33 and depth:
                self.both(f"ROLLBACK TO s{(depth := draw.randint(1, depth))}")
            elif choice < 0.38 and depth:
                self.both(f"RELEASE s{depth}")
                depth -= 1
            elif choice > 0.85:
                self.state()
        if depth and draw.random() < 0.5:
            self.both(f"ROLLBACK TO s{draw.randint(1, depth)}")
        assert contents(self.observer, relations(self.observer)) == committed
        self.both(draw.choice(("COMMIT", "COMMIT", "COMMIT", "ROLLBACK")))


@contextmanager
def connections(conninfo, is_embedded, **options):
    with ExitStack() as stack:

        def connect(conninfo):
            connection = psycopg.connect(conninfo, autocommit=True, prepare_threshold=None)
            return stack.enter_context(connection)

        store = stack.enter_context(crescando.open(atomic_statements=True, **options))
        first, second = (stack.enter_context(ServerThread(x)) for x in (store, store.session("second")))
        theirs = connect(conninfo)
        theirs.execute(f"DROP TABLE IF EXISTS {', '.join(TABLES)} CASCADE")
        ours = dbapi.connect(store, autocommit=True) if is_embedded else connect(first.url)
        yield theirs, ours, connect(second.url)
        catalog = store._dispatcher.backend.catalog.refresh().result()
        assert not [name for name, each in catalog.items() if each.is_hidden or each.locked_by]


def compare(conninfo, seed, n_transactions):
    options = {"storages": 3, "replication": 2} if seed % 3 == 2 else {}
    with connections(conninfo, seed % 2, **options) as each:
        comparison = Comparison(seed, *each)
        for _ in range(n_transactions):
            comparison.transaction()
        comparison.state()


@pytest.mark.parametrize("seed", range(scaled(1, 36)))
def test_random_migrations_agree_with_postgres(referee, seed):  # noqa: F811
    compare(referee.info.dsn, seed, scaled(6, 20))


@full_only
def test_the_comparison_finds_ddl_that_overlooks_buffered_writes(referee, monkeypatch):  # noqa: F811
    monkeypatch.setattr(Draft, "require_stored", lambda self, name: None)
    with pytest.raises(AssertionError):
        compare(referee.info.dsn, 0, 200)
