import pytest

import crescando
from benchmarks.shared.__main__ import add_postgres, measure
from benchmarks.shared.events import KINDS, events
from benchmarks.shared.pgbench import inline, script
from benchmarks.shared.workloads import COLUMNS, JOINS, SINGLE, dataset
from tests.scale import full_only
from tests.system import needs


@full_only
@pytest.mark.parametrize("name", COLUMNS)
def test_every_kind_is_compared_with_duckdb(name, monkeypatch):
    data = dataset(name, 1, 300)
    assert len(measure(data, SINGLE + JOINS, ["kinds", "mixed", "latency"], 0.001, 2)["kinds"]) == 12

    monkeypatch.setattr(crescando.Answer, "rows", lambda _: [(-1,)])
    with pytest.raises(AssertionError, match="different answers"):
        measure(data, ["or"], ["kinds"], 0.001, 2)


def test_a_shuffled_mix_runs_beside_writes_and_is_compared_with_duckdb(monkeypatch):
    data = dataset("flights", 1, 300)
    written = measure(data, ["or", "top", "join-small"], ["shuffled"], 0.001, 2)["shuffled"]["written"]
    assert [clients for clients, run in written.items() if run["writes"] > 0] == [1, 8, 64]

    monkeypatch.setattr(crescando.Answer, "rows", lambda _: [(-1,)])
    with pytest.raises(AssertionError, match="different answers"):
        measure(data, ["or"], ["shuffled"], 0.001, 2)


def test_the_kinds_of_events_are_compared_with_duckdb():
    assert tuple(measure(events(300), KINDS, ["kinds"], 0.001, 2)["kinds"]) == KINDS


def test_a_script_chooses_among_statements_with_literals():
    statements = [inline(("SELECT ?, ?", ("it's?", -1))), inline(("SELECT '?'", ()))]

    assert script(statements).splitlines() == [
        r"\set n random(0, 1)",
        r"\if :n = 0",
        "SELECT 'it''s?', -1;",
        r"\elif :n = 1",
        "SELECT '?';",
        r"\endif",
    ]


@full_only
@needs("postgres", "pgbench")
def test_pgbench_drives_every_kind_on_both_servers(monkeypatch):
    from benchmarks.shared import server

    data = dataset("tickets", 1, 300)
    found = measure(data, SINGLE + JOINS, ["server"], 0.001, 2)
    add_postgres(data, found, 0.001)
    assert [kind for kind, x in found["server"].items() if x["ratio_postgresql"] > 0] == [*SINGLE, *JOINS]

    monkeypatch.setattr(server, "inline", lambda _: "SELECT -1")
    with pytest.raises(AssertionError, match="its server give different answers"):
        measure(data, ["or"], ["server"], 0.001, 2)
