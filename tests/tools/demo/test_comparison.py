"""The comparison with SQLite, on a real store."""

from itertools import islice

from crescando.tools.demo import comparison
from crescando.tools.demo.flights import load_flights
from crescando.tools.demo.queries import N_KINDS, queries, sample_rows


def test_both_systems_run_every_kind_and_agree():
    result = comparison.compare(3, 3_000, 0.2, lambda _: None)

    assert result.failures() == (), result.differences
    assert (result.rows, result.kernels in ("numba", "numpy", "mixed")) == (3_000, True)
    runs = [(each.system, each.indexes, each.clients) for each in result.measurements]
    assert runs == [("crescando", 0, 256), ("crescando", 0, 1), ("SQLite", 0, 1), ("SQLite", 10, 1)]
    assert all(each.queries > 0 and each.queries % N_KINDS == 0 for each in result.measurements)
    assert result.checked >= 2 * N_KINDS


def test_a_wrong_answer_is_found(monkeypatch):
    load = comparison._load

    def load_wrongly(store, peer, flights):
        load(store, peer, flights)
        store.sql("UPDATE flights SET dep_delay = dep_delay + 1")

    monkeypatch.setattr(comparison, "_load", load_wrongly)

    assert "differ from SQLite's" in comparison.compare(3, 500, 0.0, lambda _: None).failures()[0]


def test_queries_are_varied_and_depend_only_on_the_seed():
    rows = sample_rows(load_flights(500), 1)
    first, again, other = (list(islice(queries(rows, seed), 2_000)) for seed in (1, 1, 2))

    assert first == again != other
    assert len({query.sql for query in first}) > 200
