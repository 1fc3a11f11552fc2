"""Constraints are validated beside writers. A write that would violate one awaits the outcome."""

import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from unittest.mock import patch

import pytest

import crescando
from crescando.client.alteration import changes
from crescando.client.integrity import violations
from crescando.errors import ConstraintError, CrescandoError, StatementError
from tests.cluster.test_large_writes import N_ROWS, eventually, filled, held, waits_for_lock

pytestmark = pytest.mark.real_thresholds

BEGIN = "BEGIN ISOLATION LEVEL READ COMMITTED"

UNIQUE = "CREATE UNIQUE INDEX one ON t (n)"
CHECK = "ALTER TABLE t ADD CHECK (n < 50)"
NOT_NULL = "ALTER TABLE t ALTER n SET NOT NULL"
REFERENCE = "ALTER TABLE t ADD FOREIGN KEY (n) REFERENCES parents ON DELETE CASCADE ON UPDATE SET NULL"
DEFERRED = "ALTER TABLE t ADD FOREIGN KEY (n) REFERENCES parents DEFERRABLE INITIALLY DEFERRED"
COMPUTED = "CREATE UNIQUE INDEX one ON t (abs(n)) WHERE n <> 0"

HARMLESS = [
    "INSERT INTO t (n) VALUES (4)",
    "UPDATE t SET n = 5 WHERE n = 4",
    "UPDATE t SET note = 'all'",
    "DELETE FROM t WHERE id = 3",
    "DELETE FROM parents WHERE id = 9",
]

VIOLATING = [
    (UNIQUE, "INSERT INTO t (id, n) VALUES (20, 1)"),
    (UNIQUE, "INSERT INTO t (id, n) VALUES (20, 1), (21, 8) ON CONFLICT DO NOTHING"),
    (UNIQUE, "UPDATE t SET n = 2 WHERE id = 1"),
    (COMPUTED, "UPDATE t SET n = -2 WHERE id = 1"),
    (CHECK, "UPDATE t SET n = n * 30 WHERE id < 3"),
    (CHECK, "INSERT INTO t (id, n) VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET n = 70"),
    (NOT_NULL, "INSERT INTO t (id) VALUES (20)"),
    (f"{NOT_NULL}, ALTER n SET DEFAULT 7", "INSERT INTO t (id) VALUES (20)"),
    (NOT_NULL, "UPDATE t SET n = nullif(n, 1) WHERE id = 1"),
    (REFERENCE, "INSERT INTO t (id, n) VALUES (20, 77)"),
    (REFERENCE, "DELETE FROM parents WHERE id = 1"),
    (REFERENCE, "UPDATE parents SET id = 30 WHERE id = 1"),
    (DEFERRED, "DELETE FROM parents WHERE id = 1"),
]

BAD_ROWS = "INSERT INTO t (id, n) VALUES (10, 99), (11, 99), (12, NULL)"


def create_tables(store, *, has_bad_rows=False):
    store.sql("DROP TABLE IF EXISTS t, parents")
    store.sql("CREATE TABLE parents (id INT PRIMARY KEY)")
    store.sql("INSERT INTO parents VALUES (1), (2), (3), (4), (5), (9)")
    store.sql("CREATE TABLE t (id SERIAL PRIMARY KEY, n INT, note TEXT)")
    store.sql("INSERT INTO t (n) VALUES (1), (2), (3)")
    if has_bad_rows:
        store.sql(BAD_ROWS)


def outcome(session, *statements):
    try:
        return [getattr(session.sql(each), "affected", None) for each in statements]
    except CrescandoError as error:
        return error.sqlstate


def state(store):
    rows = [store.sql(f"SELECT * FROM {name} ORDER BY id").rows() for name in ("t", "parents")]
    return rows, store.table("t").schema.enforced, store.table("parents").schema.referenced_by


@contextmanager
def validating(session, change):
    """Pause a change after it has read the rows, and yield the future of its outcome."""
    has_read, may_end, validate = threading.Event(), threading.Event(), changes._validate

    def pausing(*arguments):
        try:
            return validate(*arguments)
        finally:
            has_read.set()
            may_end.wait(120)

    with patch.object(changes, "_validate", pausing), ThreadPoolExecutor(1) as pool:
        try:
            changed = pool.submit(outcome, session, change)
            assert has_read.wait(60), changed.result(0)
            yield changed
        finally:
            may_end.set()


@pytest.fixture(scope="module")
def store():
    with crescando.open(timeout_s=120) as opened:
        yield opened


@contextmanager
def connections(store, is_locking):
    options = {"sequential": True} if is_locking else {}
    with store.subsession(**options) as first, store.subsession(**options) as second:
        first.locking.is_default = second.locking.is_default = is_locking
        yield first, second


@pytest.mark.parametrize("has_bad_rows", [False, True])
@pytest.mark.parametrize("mode", ["default", "locking", "transaction"])
@pytest.mark.parametrize(("change", "write"), VIOLATING)
def test_writes_have_the_outcome_of_a_serial_order(store, change, write, mode, has_bad_rows):
    begin, commit = ([BEGIN], ["COMMIT"]) if mode == "transaction" else ([], [])
    create_tables(store, has_bad_rows=has_bad_rows)
    with connections(store, mode != "default") as (changer, writer):
        expected = (
            outcome(changer, change),
            outcome(writer, *begin, *HARMLESS),
            outcome(writer, write, *commit),
        )
    final = state(store)
    assert isinstance(expected[0], str) == has_bad_rows

    create_tables(store, has_bad_rows=has_bad_rows)
    with connections(store, mode != "default") as (changer, writer), ThreadPoolExecutor(1) as pool:
        with validating(changer, change) as changed:
            harmless = outcome(writer, *begin, *HARMLESS)
            with patch.object(violations, "_error_class", side_effect=violations._error_class) as violated:
                written = pool.submit(outcome, writer, write, *commit)
                eventually(lambda: violated.called or written.done())
            assert not written.done(), written.result()
        assert (changed.result(), harmless, written.result()) == expected
    assert state(store) == final


def test_nothing_relies_on_a_pending_constraint(store):
    create_tables(store, has_bad_rows=True)
    with ThreadPoolExecutor(1) as pool, validating(store, UNIQUE):
        assert not store.table("t").schema.constraints
        assert store.sql("UPDATE t SET note = 'x' WHERE n = 99 RETURNING n").rows() == [(99,), (99,)]
        with pytest.raises(StatementError, match="target of ON CONFLICT"):
            store.sql("INSERT INTO t (n) VALUES (99) ON CONFLICT (n) DO NOTHING")
        referring = pool.submit(store.sql, "CREATE TABLE child (n INT REFERENCES t (n))")
        with pytest.raises(TimeoutError):
            referring.result(0.2)
    with pytest.raises(CrescandoError, match="unique"):
        referring.result()


@pytest.mark.parametrize("statement", ["TRUNCATE parents CASCADE", "ALTER TABLE parents ADD size INT"])
@pytest.mark.parametrize("is_in_transaction", [False, True])
def test_other_ddl_follows_a_change_that_fails(store, statement, is_in_transaction):
    create_tables(store, has_bad_rows=True)
    statements = [BEGIN, statement, "COMMIT"] if is_in_transaction else [statement]
    with connections(store, True) as (changer, other), ThreadPoolExecutor(1) as pool:
        with validating(changer, REFERENCE) as changed:
            unrelated = BEGIN, "CREATE TABLE u (a INT UNIQUE, b INT REFERENCES u (a))", "ROLLBACK"
            assert isinstance(outcome(other, *unrelated), list)
            followed = pool.submit(outcome, other, *statements)
            with pytest.raises(TimeoutError):
                followed.result(0.2)
            if not is_in_transaction:
                with connections(store, True) as (writer, _):
                    writer.sql("INSERT INTO parents VALUES (40)")
        assert changed.result() == "23503"
        assert isinstance(followed.result(), list)
    assert store.sql("SELECT count(*) FROM t").rows() == [(6,)]


def test_writers_continue_while_a_constraint_becomes_valid(store):
    create_tables(store)
    store.sql(f"{REFERENCE} NOT VALID")
    with validating(store, "ALTER TABLE t VALIDATE CONSTRAINT t_n_fkey"):
        store.sql("DELETE FROM parents WHERE id = 1")
        with pytest.raises(ConstraintError):
            store.sql("UPDATE t SET n = 77")
    assert store.sql("SELECT n FROM t ORDER BY n").rows() == [(2,), (3,)]
    assert store.table("t").schema.constraints[0].is_valid


@pytest.mark.parametrize("change", [UNIQUE, NOT_NULL, REFERENCE])
def test_a_crash_leaves_the_old_definition_and_the_writes(tmp_path, change, monkeypatch):
    # No checkpoint may change the files while they are copied.
    monkeypatch.setattr("crescando.composition.durability.journal.CHEAP_SHARE", 1.0)
    with crescando.open(tmp_path / "store") as store:
        create_tables(store)
        with validating(store, change):
            assert outcome(store, *HARMLESS) == [1, 1, 4, 1, 1]
            rows, _, _ = state(store)
            shutil.copytree(tmp_path / "store", tmp_path / "crashed")
    with crescando.open(tmp_path / "crashed") as store:
        assert state(store) == (rows, (), ())
        store.sql(BAD_ROWS)


def test_a_client_that_leaves_takes_its_pending_constraints_along(store):
    create_tables(store)
    with (
        crescando.Session(store.cluster.connect("other"), "other", 120) as other,
        validating(other, REFERENCE),
    ):
        other.close()
        store.sql(BAD_ROWS)
    assert state(store)[1:] == ((), ())


def test_connections_write_while_columns_are_computed():
    with crescando.open(timeout_s=120) as store, connections(filled(store), True) as (changer, writer):
        with ThreadPoolExecutor(1) as pool:
            with held() as ready:
                changed = pool.submit(changer.sql, "ALTER TABLE t ALTER n TYPE text")
                eventually(lambda: ready)
                writer.sql(BEGIN)
                writer.sql("UPDATE t SET n = 5 WHERE id = 1")
            with pytest.raises(TimeoutError):
                changed.result(0.2)
            writer.sql("COMMIT")
            changed.result()
        assert store.sql("SELECT n FROM t WHERE id < 2 ORDER BY id").rows() == [("1",), ("5",)]


def test_keys_on_a_resized_integer_are_not_validated_again(store):
    create_tables(store)
    with connections(store, True) as (session, _):
        session.sql(UNIQUE)
        session.sql(REFERENCE)
        with patch.object(changes, "verify", side_effect=changes.verify) as verified:
            session.sql("ALTER TABLE t ALTER n TYPE smallint")
            session.sql("ALTER TABLE t ALTER n TYPE bigint")
            assert not verified.called
        assert outcome(session, "ALTER TABLE t ALTER n TYPE int USING 1") == "23505"


def test_a_waiting_write_is_not_overtaken(store):
    create_tables(store, has_bad_rows=True)
    table = store.table("t")
    with validating(store, UNIQUE):
        handles = table.insert([(-1, 1, "")]), table.insert([(-2, -2, "")])
        assert waits_for_lock(store, handles[0])
        assert not handles[1].done()
    assert [each.result().affected for each in handles] == [1, 1]


def test_a_large_update_of_a_pending_key_waits():
    with crescando.open(timeout_s=120) as store:
        with validating(filled(store), UNIQUE):
            update = store.sql_nowait("UPDATE t SET n = id + 2")
            assert waits_for_lock(store, update)
        assert update.result().affected == N_ROWS
        assert any(each.get("branch_commits") for each in store.cluster.statistics().values())
