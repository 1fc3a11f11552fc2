"""With the default settings, a write changes all its rows or none, and shares its scan."""

import numpy as np
import pytest

import crescando
from crescando.errors import ConstraintError, OperationError, RowsRejectedError

INT_MAX = 2**31 - 1


@pytest.fixture(params=[1, 3])
def storages(request):
    return request.param


@pytest.fixture
def store(storages):
    with crescando.open(storages=storages, replication=1) as opened:
        yield opened


def create(store, definition="(id bigint PRIMARY KEY, a int)", name="t"):
    store.sql(f"CREATE TABLE {name} {definition}")
    return store.table(name)


def numbered(n_rows):
    """Return rows with the keys from 1, in which `a` equals the key."""
    return {"id": np.arange(1, n_rows + 1), "a": np.arange(1, n_rows + 1)}


def counted(store, counter):
    return sum(each.get(counter, 0) for each in store.cluster.statistics().values())


@pytest.mark.parametrize("n_rows", [8_193, 65_537])
@pytest.mark.parametrize(
    ("definition", "column", "error"),
    [
        ("(id bigint PRIMARY KEY, a int)", "id", RowsRejectedError),
        ("(id bigserial PRIMARY KEY, a int)", "id", RowsRejectedError),
        ("(id bigint PRIMARY KEY, a int) WITH (placement = reference)", "id", RowsRejectedError),
        ("(id bigint PRIMARY KEY, a int UNIQUE)", "a", ConstraintError),
        ("(id bigint, a int CHECK (a > 0 OR id = 0))", "a", ConstraintError),
    ],
    ids=["key", "identity", "reference", "unique", "keyless"],
)
def test_a_large_insert_that_fails_on_its_last_row_writes_nothing(store, definition, column, error, n_rows):
    table, rows = create(store, definition), numbered(n_rows)
    table.insert({"id": 0, "a": 0}).result()
    rows[column][-1] = 0
    with pytest.raises(error) as raised:
        table.insert(rows).result()
    assert (raised.value.applied, table.count()) == ("no", 1)
    assert table.insert(numbered(n_rows)).result().affected == n_rows


def test_an_insert_that_exceeds_a_request_is_all_or_nothing(store, monkeypatch):
    table, rows = create(store), numbered(20_000)
    monkeypatch.setattr(type(store._dispatcher.backend), "request_bytes_max", 100_000)
    rows["id"][-1] = 1
    with pytest.raises(RowsRejectedError):
        table.insert(rows).result()
    assert table.count() == 0
    assert table.insert(numbered(20_000)).result().affected == table.count() == 20_000


@pytest.mark.parametrize("check", ["", "CHECK (a >= 0)"])
def test_a_large_insert_does_not_outdate_the_operations_of_other_sessions(store, check):
    # With a new version of the table, their writes would be resent, and overtaken by their reads.
    table = create(store, f"(id bigint PRIMARY KEY, a int {check})")
    before = store.schemas()["t"].version
    assert table.insert(numbered(70_000)).result().affected == 70_000
    store.tables()
    assert store.schemas()["t"].version == before


@pytest.mark.parametrize("check", ["", "CHECK (a >= 0)"])
def test_a_read_does_not_overtake_a_write_that_a_schema_change_has_outdated(store, check):
    create(store, f"(id bigint PRIMARY KEY, a int {check}, b int)").insert(numbered(20)).result()
    with store.session("other") as other:
        table = other.table("t")
        update, read = table.prepare_update("id > ?", "a = a + 1"), table.prepare_select("a", "id = ?")
        store.sql("ALTER TABLE t ADD CHECK (b > 0)")
        written, found = other.submit_many([update.bind((0,)), read.bind((3,))])
        assert (written.result().affected, found.result().rows()) == (20, [(4,)])


@pytest.mark.parametrize(
    ("value", "sqlstate"),
    [
        ("(SELECT id FROM t)", "21000"),
        ("CASE WHEN ln(-a) > 0 THEN 1 END", "2201E"),
        ("nullif(a, a)", "23502"),
    ],
)
def test_a_not_null_column_does_not_hide_the_error_of_its_value(store, value, sqlstate):
    create(store, "(id bigint PRIMARY KEY, a int NOT NULL)").insert(numbered(40)).result()
    with pytest.raises(OperationError) as raised:
        store.sql(f"UPDATE t SET a = {value}")
    assert raised.value.sqlstate == sqlstate


def test_a_violated_check_names_its_constraint_and_values(store):
    table = create(store, "(id bigint PRIMARY KEY, a int, b int DEFAULT 40, CONSTRAINT fits CHECK (a <= b))")
    table.insert(numbered(40)).result()
    with pytest.raises(ConstraintError, match=r"\(a, b\) = \(41, 40\)") as raised:
        store.sql("UPDATE t SET a = a + 1")
    assert (raised.value.constraint, raised.value.applied) == ("fits", "no")
    assert table.count("a <> id") == 0


@pytest.mark.parametrize("check", ["", "CHECK (a > 0)"])
def test_pipelined_updates_that_can_fail_share_their_scans(store, check):
    n_rows, n_updates = 30_000, 150
    table = create(store, f"(id bigint PRIMARY KEY, a int {check}, g int)")
    table.insert(numbered(n_rows) | {"g": np.arange(n_rows) % 1_000}).result()
    double, before = table.prepare_update("g = ?", "a = a * 2"), counted(store, "rows_scanned")
    handles = store.submit_many([double.bind((group,)) for group in range(n_updates)])
    assert [each.result().affected for each in handles] == [30] * n_updates
    assert n_rows <= counted(store, "rows_scanned") - before <= n_rows * n_updates // 10


def test_failed_writes_leave_no_trace_after_reopening(tmp_path, storages):
    def contents(store):
        return [store.sql(f"SELECT * FROM {name} ORDER BY id").rows() for name in ("t", "u")]

    def write_both(store):
        with store.write_batch() as batch:
            batch.table("t").delete("id < 5")
            batch.table("u").insert({"id": 1, "a": 1})

    with crescando.open(tmp_path, storages=storages, replication=1) as store:
        table, other = create(store), create(store, name="u")
        table.insert([(x, INT_MAX if x == 9 else 0) for x in range(10)]).result()
        other.insert({"id": 1, "a": 0}).result()
        failing = [table.update("true", "a = a + 1"), table.insert([(10, 0), (0, 0)])]
        assert table.update("id < 9", "a = a + 2").result().affected == 9
        for each in failing:
            with pytest.raises(RowsRejectedError):
                each.result()
        with pytest.raises(RowsRejectedError):
            write_both(store)
        expected = [[(x, INT_MAX if x == 9 else 2) for x in range(10)], [(1, 0)]]
        assert contents(store) == expected
    with crescando.open(tmp_path) as store:
        assert contents(store) == expected
