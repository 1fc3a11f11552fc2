import asyncio
import json

import pytest

import crescando
from benchmarks import planning
from benchmarks.paper import __main__ as paper
from benchmarks.paper.plan import QUICK
from benchmarks.paper.scalability import BATCH, call_size
from benchmarks.paper.statements import DECK, INDEXED, Statements
from benchmarks.paper.use_case import Clients, measure_systems
from benchmarks.paper.workloads import LEVELS, WRITE, Tickets, Workload, create_tickets
from benchmarks.tickets.generate import tickets
from tests.scale import full_only
from tests.system import needs


@pytest.mark.parametrize(("partitioning", "coverage"), [("hash", None), ("range", 0.25)])
def test_wrong_results_invalidate_a_trial(partitioning, coverage):
    with crescando.open() as store:
        table = Tickets(store, tickets(200), partitioning)
        assert {table.run(Workload(kind, coverage, 8), 0.0) for kind in (WRITE, *LEVELS)} == {8}
        table.verify()

        table.table.update(None, "miles = miles + 1").result()
        with pytest.raises(AssertionError, match="row count and sum"):
            table.verify()

        table.table.insert(tickets(200)).result()
        for kind in WRITE, "basic":
            with pytest.raises(AssertionError, match=r"matched \d+ rows, not"):
                table.run(Workload(kind, coverage, 8), 0.0)


def test_the_use_case_has_its_unindexed_share_and_checks_every_answer():
    rows = tickets(600)
    stream, clients = Statements(rows).stream(0.25), Clients(rows)
    served = [
        any(f"WHERE {x[0]} =" in sql for x in INDEXED) for sql in [next(stream).sql for _ in range(DECK)]
    ]
    assert served.count(False) == DECK / 4

    async def execute(statement):
        result = await store.sql_nowait(statement.sql, statement.parameters)
        return result.affected if statement.is_update else result.rows()

    with crescando.open() as store:
        create_tickets(store, rows)
        assert min(asyncio.run(clients.run(execute, stream, 64, 0.3))) > 0
        for fault, message in (
            ("UPDATE tickets SET miles = 0", "checksum"),
            ("DELETE FROM tickets", "returned"),
        ):
            store.sql(fault)
            with pytest.raises(AssertionError, match=message):
                asyncio.run(clients.run(execute, stream, 1, 0.1))


def test_duckdb_gives_the_expected_answers():
    runs = measure_systems(["DuckDB"], 600, QUICK)
    assert [(each.clients, each.unindexed_share) for each in runs] == [(1, 0.25), (8, 0.25), (8, 1)]


def test_a_node_has_the_same_batch_in_any_cluster():
    assert {call_size(Workload(WRITE), "hash", n, n) for n in (1, 4, 32)} == {BATCH}
    assert call_size(Workload(WRITE), "hash", 6, 3) == 2 * BATCH
    assert call_size(Workload("basic"), "hash", 6, 3) == 6 * BATCH
    assert call_size(Workload("basic"), "random", 6, 3) == 3 * BATCH


@pytest.mark.parametrize(
    ("measure", "n_figures"),
    [(planning.measure_embedded, 2), pytest.param(planning.measure_cluster, 11, marks=full_only)],
)
def test_planning_yields_its_figures(tmp_path, measure, n_figures):
    measure(tickets(200), tmp_path / "files", figures := planning.Figures())
    assert sum(each > 0 for each in figures.values()) == n_figures


@full_only
@pytest.mark.slow
@needs("postgres")
def test_real_processes_yield_figures_and_a_plot_for_each_experiment(tmp_path):
    pytest.importorskip("matplotlib")
    paper.main(["--quick", "--out", str(tmp_path)])

    for name in paper.EXPERIMENTS:
        assert json.loads((tmp_path / f"paper-{name}.json").read_text())["results"]
        assert (tmp_path / f"paper-{name}.png").read_bytes().startswith(b"\x89PNG")
