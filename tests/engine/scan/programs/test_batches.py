"""Programs from the log: declined reads, faults, scopes, pages, and the rows that a limit leaves."""

from collections import Counter

import pytest
from msgspec.structs import replace

from crescando.compute.statement.row_errors import LARGE_RESULT, SCAN_FAULT
from crescando.engine import paging
from crescando.engine.scan import program_reads
from crescando.engine.scan.programs import compiler, rows
from crescando.engine.scan.programs.calls import EvaluatorCall
from crescando.engine.scan.results import ResultBuilder
from crescando.types import FULL_RING, KeyRange
from tests.engine.scan.programs.harness import METHODS, Recorded, answers_of, in_cycles, routed, spy
from tests.sql.paths import in_duckdb, in_storage

OTHERS = "SELECT sum(n) FROM t WHERE id > 7", "SELECT count(*) FROM t JOIN d USING (n)"


def test_a_declined_read_runs_in_a_cycle_on_the_state_of_its_position(store, monkeypatch):
    monkeypatch.setattr(rows, "ROWS_MAX", 100)
    store.sql("CREATE TABLE changed AS SELECT id, n, s FROM t")
    dividing = "SELECT sum(1 / (id - 5)) FROM changed"
    recorded = Recorded(store, ["SELECT id, s FROM changed WHERE n > 3", dividing, OTHERS[0]])
    with in_cycles():
        expected = answers_of(recorded.engine.execute(recorded.reads))
    batch = recorded.batch()
    store.sql("UPDATE changed SET s = 'new', n = n + 1")
    store.sql("DELETE FROM changed WHERE id % 5 = 0")

    with spy(ResultBuilder, "add_reads") as cycles:
        found = answers_of(batch.run(None, 0))

    assert cycles.called
    assert Counter(found.pop(0)) == Counter(expected.pop(0))
    assert found == expected
    assert "division by zero" in found[1]


def recovered(batch):
    """Run a batch as the scheduler does; return its answers and the number of faults."""
    batch.start()
    results, n_faults = [], 0
    while batch.n_reads:
        try:
            results += batch.resume(lambda: True)
        except IndexError:
            results, n_faults = results + batch.recover(), n_faults + 1
    batch.release()
    return answers_of(results), n_faults


@pytest.mark.parametrize(
    ("sql", "owner", "name"),
    [
        ("SELECT t.s, min(n) FROM t JOIN d USING (n) GROUP BY 1", rows.Operand, "value"),
        ("SELECT count(*) FROM t JOIN d USING (n) WHERE sqrt(t.big + d.big) > 3", EvaluatorCall, "_run"),
        ("SELECT sum(1 / (id - 5)) FROM t", ResultBuilder, "add_reads"),
    ],
    ids=["in a step", "in a handler", "in a cycle"],
)
def test_a_fault_fails_only_the_read_that_causes_it(store, monkeypatch, sql, owner, name):
    recorded = Recorded(store, [OTHERS[0], sql, OTHERS[1]])
    expected = recorded.alone() | {1: SCAN_FAULT}
    recorded.engine._forget_programs()
    monkeypatch.setattr(owner, name, lambda *_: [][0])

    assert recovered(recorded.batch()) == (expected, 1)


def test_a_cycle_answers_a_read_of_one_table_whose_program_has_a_fault(store, monkeypatch):
    recorded = Recorded(store, OTHERS[:1])
    expected = recorded.alone()
    monkeypatch.setattr("crescando.engine.scan.programs.groups.group_pages", lambda *_: [][0])

    assert recovered(recorded.batch()) == (expected, 1)


def test_a_fault_outside_any_read_fails_the_batch(store, monkeypatch):
    batch = Recorded(store, OTHERS).batch()
    monkeypatch.setattr(program_reads, "advance", lambda *_: [][0])

    assert recovered(batch) == ({0: SCAN_FAULT, 1: SCAN_FAULT}, 1)


@pytest.mark.parametrize("method", METHODS)
@pytest.mark.parametrize(
    "sql",
    [
        "SELECT id FROM t WHERE n = 5",
        "SELECT a.id, b.s FROM t a JOIN t b ON b.id = a.n WHERE a.id % 50 = 0",
        "SELECT id FROM d WHERE n NOT IN (SELECT n FROM t WHERE id < 50 AND n > 0)",
        "SELECT g.n, c FROM (SELECT n, count(*) c FROM t GROUP BY 1) g JOIN d ON d.id = g.c - 300",
    ],
)
def test_the_scopes_of_a_read_together_give_each_row_once(store, sql, method):
    recorded, third = Recorded(store, [sql]), FULL_RING.high // 3
    scopes = (KeyRange(0, third), KeyRange(2 * third, FULL_RING.high)), (KeyRange(third + 1, 2 * third - 1),)
    with routed(method):
        found = recorded.answers(
            [replace(recorded.reads[0], number=n, scope=x) for n, x in enumerate(scopes)]
        )

    assert Counter(found[0] + found[1]) == Counter(in_duckdb(store, sql).rows())
    assert found[0]


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT t.id, t.s, d.x FROM t JOIN d ON d.id = t.n WHERE t.id < 3000",
        "SELECT t.big, d.s, sum(t.x), max(t.s) FROM t JOIN d ON d.id = t.n WHERE t.id < 3000 GROUP BY 1, 2",
    ],
)
def test_a_large_result_of_a_join_has_pages(store, monkeypatch, sql):
    expected = Counter(in_duckdb(store, sql).rows())
    monkeypatch.setattr(paging, "PAGE_BYTES", 10_000)
    results = Recorded(store, [sql]).batch().run(None, 0)
    pages = [page for each in results for page in (*each.rows, *each.partials)]

    assert len(pages) > 3
    assert [each.has_more for each in pages] == [True] * (len(pages) - 1) + [False]
    assert Counter(in_storage(store, sql).rows()) == expected


@pytest.mark.parametrize("size", ["PAGE_BYTES", "PAGE_ROWS"])
def test_a_join_beyond_a_page_fails_only_if_it_is_capped(store, monkeypatch, size):
    recorded = Recorded(store, ["SELECT t.s, d.x FROM t JOIN d ON d.id = t.n"])
    (read,), expected = recorded.reads, recorded.answers()
    capped = replace(read, shape=replace(read.shape, is_capped=True))
    assert recorded.answers([capped]) == expected
    monkeypatch.setattr(paging, size, 5_000)

    assert recorded.answers([capped]) == {0: LARGE_RESULT}
    assert LARGE_RESULT not in recorded.answers().values()


@pytest.mark.parametrize("limit", [1, 7, 700])
@pytest.mark.parametrize(
    "order", ["t.s, t.id DESC", "t.s DESC NULLS LAST, d.s, t.id", "t.s || d.s, t.x, t.id"]
)
def test_a_limit_on_strings_drops_rows_during_the_scan(store, monkeypatch, order, limit):
    monkeypatch.setattr(rows, "ROWS_MAX", 2_000)
    sql = f"SELECT t.id, t.s, d.s FROM t JOIN d ON d.id = t.n ORDER BY {order} LIMIT {limit}"
    with spy(rows.OutputRows, "_first_rows") as ranked:
        assert in_storage(store, sql).rows() == in_duckdb(store, sql).rows()

    assert ranked.call_count > 1
    assert max(call.args[2].shape[1] for call in ranked.call_args_list) < 20_000


@pytest.mark.parametrize("order", ["x", "x DESC", "x NULLS FIRST", "id DESC", "big DESC NULLS LAST"])
@pytest.mark.parametrize("n_wanted", [1, 3, rows.PARTITION_ROWS_MAX + 1])
def test_storage_returns_little_more_than_the_first_rows_of_each_partition(store, order, n_wanted):
    ranked = f"SELECT id, rank() OVER (PARTITION BY s ORDER BY {order}) r FROM t"
    sql = f"SELECT id, r FROM ({ranked}) w WHERE r <= {n_wanted}"
    with spy(compiler, "row_pages") as pages:
        found = store.sql(sql).rows()

    assert Counter(found) == Counter(in_duckdb(store, sql).rows())
    if n_wanted <= rows.PARTITION_ROWS_MAX:
        assert len(found) <= pages.call_args.args[2] <= 2 * len(found)
