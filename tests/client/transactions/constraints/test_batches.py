"""Each statement of a batch triggers its actions as if it ran alone, and a proposed row is checked."""

import random
import sqlite3
from contextlib import suppress
from unittest.mock import Mock

import pytest

import crescando
from crescando.client.transactions import write_paths
from crescando.client.transactions.buffer.reads import ReadSet
from crescando.client.transactions.forks.statement import ForkedChange
from crescando.client.transactions.merging.errors import UnmergeableError
from crescando.errors import ConstraintError, RowsRejectedError, TransactionTooLargeError
from tests.scale import quick_cases, scaled

TABLES = ("tags", "nodes", "roots")
ACTIONS = ("CASCADE", "SET NULL", "RESTRICT", "NO ACTION")


@pytest.fixture(scope="module")
def shared():
    with crescando.open(storages=2, replication=1, timeout_s=60) as store:
        yield store


@pytest.fixture
def store(shared):
    shared.sql("DROP TABLE IF EXISTS tags, nodes, roots")
    return shared


def rows(store, table):
    return sorted(store.sql(f"SELECT * FROM {table}").rows(), key=repr)


def in_sql_many(store, moves):
    store.sql_many("UPDATE roots SET id = ? WHERE id = ?", moves)


def in_write_batch(store, moves):
    with store.write_batch() as batch:
        for new, old in moves:
            batch.table("roots").update(f"id = {old}", set={"id": new})
    batch.handle.result()


def in_prepared_batch(store, moves):
    def run(transaction):
        update = transaction.table("roots").prepare_update("id = :old", set={"id": crescando.param("new")})
        return [each.result() for each in update.many([{"old": old, "new": new} for new, old in moves])]

    store.run_transaction(run)


@pytest.mark.parametrize("run", [in_sql_many, in_write_batch, in_prepared_batch])
@pytest.mark.real_thresholds
def test_a_change_that_a_later_statement_undoes_still_triggers_actions(store, run):
    store.sql("CREATE TABLE roots (id INT PRIMARY KEY CHECK (id > 0))")
    store.sql("CREATE TABLE nodes (root INT REFERENCES roots ON UPDATE SET NULL)")
    store.sql("CREATE TABLE tags (root INT REFERENCES roots)")
    store.sql("INSERT INTO roots VALUES (1), (2), (3)")
    store.sql("INSERT INTO nodes VALUES (1)")
    store.sql("INSERT INTO tags VALUES (2)")
    for move, constraint in (((9, 2), "tags_root_fkey"), ((-3, 3), "roots_id_check")):
        with pytest.raises(ConstraintError, match=constraint):
            run(store, [(8, 1), move])
        assert rows(store, "nodes") == [(1,)]
    run(store, [(9, 2), (2, 9), (-3, 3), (3, -3)])  # Only the outcome is checked.
    run(store, [(9, 1), (1, 9)])
    assert (rows(store, "roots"), rows(store, "nodes")) == ([(1,), (2,), (3,)], [(None,)])


def test_the_rows_of_a_batch_may_reference_later_ones(store):
    store.sql("CREATE TABLE nodes (id INT PRIMARY KEY, next INT REFERENCES nodes)")
    assert store.sql_many("INSERT INTO nodes VALUES (?, ?)", [(-3, -4), (-4, None)]) == 2
    with store.write_batch() as batch:
        for row in ((-5, -6), (-6, None)):
            batch.table("nodes").insert(row)
    batch.handle.result()
    n_rows = 8_200  # More than one request holds.
    chain = {"id": list(range(n_rows)), "next": [*range(1, n_rows), None]}
    assert store.table("nodes").insert(chain).result().affected == n_rows
    store.sql("TRUNCATE nodes")
    assert store.run_transaction(lambda tx: tx.table("nodes").insert(chain).result().affected) == n_rows
    dump = [(-1, -2), (-2, None)]
    assert store.sql_many("INSERT INTO nodes OVERRIDING SYSTEM VALUE VALUES (?, ?)", dump) == 2


@pytest.mark.parametrize(
    ("statement", "parameters"),
    [
        ("UPDATE roots SET u = ? WHERE id = ?", lambda n: (1000 + n, n)),
        ("INSERT INTO roots VALUES (?, ?) ON CONFLICT (id) DO UPDATE SET u = excluded.u", lambda n: (n, -n)),
        ("INSERT INTO nodes VALUES (?, ?)", lambda n: (n, n)),
        ("DELETE FROM roots WHERE id = ?", lambda n: (n,)),
    ],
)
@pytest.mark.real_thresholds
def test_the_statements_of_a_batch_share_their_reads(store, monkeypatch, statement, parameters):
    store.sql("CREATE TABLE roots (id INT PRIMARY KEY, u INT UNIQUE)")
    store.sql("CREATE TABLE nodes (id INT PRIMARY KEY, root INT REFERENCES roots ON DELETE CASCADE)")
    store.table("roots").insert([(n, n) for n in range(200)]).result()
    start, reads = ReadSet.start, []
    monkeypatch.setattr(ReadSet, "start", lambda *x, **options: reads.append(1) or start(*x, **options))
    assert store.sql_many(statement, list(map(parameters, range(200)))) == 200
    assert 0 < len(reads) < 10


STATEMENTS = (
    "INSERT INTO roots VALUES (?1, ?2, 1)",
    "INSERT INTO roots VALUES (?1, ?2, ?2 - 1) ON CONFLICT DO NOTHING",
    "INSERT INTO roots VALUES (?1, ?2, ?2 - 1) ON CONFLICT (id) DO UPDATE SET u = excluded.u",
    "INSERT INTO roots VALUES (?1, ?2, 1) ON CONFLICT (id) DO UPDATE SET u = excluded.u, n = excluded.n",
    "INSERT INTO nodes VALUES (?1, ?1, ?2)",
    "INSERT INTO tags VALUES (?1, ?2)",
    "UPDATE roots SET id = ?2 WHERE id = ?1",
    "UPDATE roots SET u = ?2 WHERE id = ?1",
    "UPDATE roots SET n = n + ?2 - 3 WHERE id = ?1",
    "UPDATE nodes SET root = ?2 WHERE id = ?1",
    "DELETE FROM roots WHERE id = ?1 AND ?2 > 0",
    "DELETE FROM nodes WHERE id = ?1 AND ?2 > 0",
)


@quick_cases(every=3)
@pytest.mark.differential
@pytest.mark.parametrize("seed", range(scaled(3, 60)))
def test_random_batches_agree_with_their_statements_run_one_by_one(store, seed):
    rng = random.Random(seed)

    def actions():
        return f"ON DELETE {rng.choice(ACTIONS)} ON UPDATE {rng.choice(ACTIONS)}"

    store.sql("CREATE TABLE roots (id INT PRIMARY KEY, u INT UNIQUE, n INT CHECK (n >= 0))")
    store.sql(
        f"CREATE TABLE nodes (id INT PRIMARY KEY, root INT REFERENCES roots {actions()}, "
        f"next INT{rng.choice(('', f' REFERENCES nodes {actions()}'))})"
    )
    store.sql(
        f"CREATE TABLE tags (node INT REFERENCES nodes {actions()}, u INT REFERENCES roots (u) {actions()})"
    )
    store.sql("INSERT INTO roots VALUES (0, 0, 2), (1, 1, 2), (2, 2, 2), (3, 3, 2)")
    store.sql("INSERT INTO nodes VALUES (0, 0, NULL), (1, 1, 0), (2, 2, 1)")
    store.sql("INSERT INTO tags VALUES (0, 1), (2, 2)")

    def outcome(run):
        transaction, found = store.begin(), None
        with suppress(RowsRejectedError):
            found = run(transaction), [rows(transaction, table) for table in TABLES]
        transaction.rollback()
        return found

    for _ in range(40):
        statement = rng.choice(STATEMENTS).replace("?", "$")
        sets = [(rng.randrange(5), rng.randrange(5)) for _ in range(rng.choice((2, 2, 3, 18)))]
        if rng.random() < 0.4:
            sets[1] = sets[0][::-1]
        alone = outcome(lambda tx: sum(tx.sql(statement, each).affected for each in sets))  # noqa: B023
        if alone is not None:  # A batch may repair a violation before it is checked.
            assert outcome(lambda tx: tx.sql_many(statement, sets)) == alone, (statement, sets)  # noqa: B023


@pytest.mark.parametrize(
    "statement",
    [
        "INSERT INTO roots VALUES (1, 9, -1) ON CONFLICT DO NOTHING",
        "INSERT INTO roots VALUES (1, 9, -1) ON CONFLICT (id) DO NOTHING",
        "INSERT INTO roots VALUES (2, 2, 0), (3, 1, -1) ON CONFLICT (u) DO NOTHING",
        "INSERT INTO roots VALUES (1, 9, -1) ON CONFLICT (id) DO UPDATE SET n = 0",
        "INSERT INTO roots VALUES (2, 1, -1) ON CONFLICT (u) DO UPDATE SET n = 0 WHERE false",
        "INSERT INTO roots (id) VALUES (1) ON CONFLICT (id) DO UPDATE SET n = 0",
        "INSERT INTO roots VALUES (1, 1, -1)",
        "REPLACE INTO roots VALUES (1, 1, -1), (1, 1, 0)",
        "REPLACE INTO roots VALUES (2, 2, -1), (3, 2, 0)",
        "INSERT OR IGNORE INTO roots VALUES (1, 1, -1)",
    ],
)
def test_a_proposed_row_is_checked_before_its_conflict(store, statement):
    peer = sqlite3.connect(":memory:")

    def is_accepted(execute):
        try:
            execute(statement)
        except (ConstraintError, sqlite3.IntegrityError) as error:
            assert "check" in str(error).lower()  # noqa: PT017
            return False
        return True

    for execute in (store.sql, peer.execute):
        execute("CREATE TABLE roots (id INT PRIMARY KEY, u INT UNIQUE, n INT DEFAULT -1 CHECK (n >= 0))")
        execute("INSERT INTO roots VALUES (1, 1, 4)")
    expected = is_accepted(peer.execute)
    peer.close()
    assert expected == ("IGNORE" in statement)
    assert is_accepted(store.sql) == expected
    assert is_accepted(lambda text: store.sql_many(text, [(), ()])) == expected
    assert rows(store, "roots") == [(1, 1, 4)]


@pytest.mark.parametrize("action", ACTIONS)
@pytest.mark.real_thresholds
def test_truncate_in_a_transaction_ignores_the_keys_between_its_tables(store, monkeypatch, action):
    store.sql("CREATE TABLE roots (id INT PRIMARY KEY, node INT NOT NULL, next INT NOT NULL)")
    store.sql(
        f"CREATE TABLE nodes (id INT PRIMARY KEY, root INT NOT NULL REFERENCES roots ON DELETE {action})"
    )
    store.sql("INSERT INTO roots VALUES (1, 7, 1)")
    store.sql("INSERT INTO nodes VALUES (7, 1), (8, 1)")
    for column, table in (("node", "nodes"), ("next", "roots")):
        store.sql(f"ALTER TABLE roots ADD FOREIGN KEY ({column}) REFERENCES {table} ON DELETE {action}")
    with store.begin() as transaction:
        with monkeypatch.context() as patch:
            patch.setattr(write_paths, "CHANGED_MAX", 1)
            patch.setattr(ForkedChange, "require_support", Mock(side_effect=UnmergeableError))
            with pytest.raises(TransactionTooLargeError):
                transaction.sql("TRUNCATE roots, nodes")
        transaction.sql("SAVEPOINT full_tables")
        transaction.sql("TRUNCATE nodes CASCADE")
        transaction.sql("ROLLBACK TO full_tables")
        assert (len(rows(transaction, "roots")), len(rows(transaction, "nodes"))) == (1, 2)
        transaction.sql("TRUNCATE roots, nodes")
        with pytest.raises(ConstraintError):
            transaction.sql("INSERT INTO nodes VALUES (7, 1)")
    assert rows(store, "roots") == rows(store, "nodes") == []
