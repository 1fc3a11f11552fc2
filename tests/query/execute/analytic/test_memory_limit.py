"""A query that needs more memory than DuckDB may use fails, and its neighbours do not."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from crescando.client.memory.pool import POOL
from crescando.errors import ConfigError, ReadCancelledError, ReadFailedError
from crescando.query.execute.analytic import database, memory_limit
from crescando.query.execute.analytic.admission import OUT_OF_MEMORY, RunningQueries
from crescando.query.execute.analytic.cancellation import Cancellation
from tests.scale import quick_cases
from tests.sql.paths import in_duckdb, with_cut

ROWS = "FROM (SELECT DISTINCT id FROM shops) s, generate_series(1, {}) n"
SORTED = f"SELECT max(r) FROM (SELECT rank() OVER (ORDER BY -n) AS r {ROWS}) ranked"


@pytest.fixture
def limited(monkeypatch):
    monkeypatch.setenv(memory_limit.VARIABLE, "48MiB")
    monkeypatch.setattr(database, "_instances", {})


@quick_cases("*-sort-*", "one storage-result-with_cut")
@pytest.mark.parametrize("path", [with_cut, in_duckdb])
@pytest.mark.parametrize(
    "query", [SORTED, f"SELECT n, n + id, upper('a' || id) {ROWS}"], ids=["sort", "result"]
)
def test_a_query_beyond_the_limit_fails(store, limited, path, query):
    with pytest.raises(ReadFailedError, match=r"48\.0 MiB.*CRESCANDO_QUERY_MEMORY") as raised:
        path(store, query.format(4_000_000))
    assert raised.value.sqlstate == OUT_OF_MEMORY
    assert path(store, SORTED.format(3)).rows() == [(11,)]


@quick_cases(every=2)
def test_the_limit_follows_the_free_memory(store, monkeypatch):
    monkeypatch.setattr(database, "_instances", {})
    with monkeypatch.context() as patch:
        patch.setattr(POOL, "available_bytes", lambda: 50 << 20)
        with pytest.raises(ReadFailedError, match=r"32 MiB that are free.*CRESCANDO_MEMORY"):
            store.sql(SORTED.format(800_000))

    assert store.sql(SORTED.format(800_000)).rows() == [(3_999_996,)]


@quick_cases(every=2)
def test_queries_that_fit_succeed_beside_one_that_does_not(store, limited):
    def outcome(count):
        try:
            return store.sql(SORTED.format(count)).rows()
        except ReadFailedError as error:
            return error.sqlstate

    with ThreadPoolExecutor(4) as pool:
        outcomes = list(pool.map(outcome, [4_000_000, 40_000, 40_000, 40_000] * 2))
    assert outcomes == [OUT_OF_MEMORY, *[[(199_996,)]] * 3] * 2


@pytest.mark.parametrize("size", ["plenty", "12", "-1", "0MB"])
def test_an_invalid_limit_is_reported(store, limited, monkeypatch, size):
    monkeypatch.setenv(memory_limit.VARIABLE, size)
    with pytest.raises(ConfigError, match=memory_limit.VARIABLE):
        # The setting is read when a query is planned, so no other test may have run this one.
        store.sql(SORTED.format(1).replace("max(r)", "min(r) AS lowest"))


def test_an_error_after_the_first_rows_keeps_its_code(store):
    with pytest.raises(ReadFailedError) as raised:
        store.sql("SELECT 1::int8 / (n - 3000000) FROM generate_series(1, 3000000) n")
    assert raised.value.sqlstate == "22012"


class Contention:
    """A neighbour that holds all memory until it is released."""

    def __init__(self, pool):
        self.pool, self.admission = pool, RunningQueries()
        self.started, self.failed, self.released = (threading.Event() for _ in range(3))

    def submit(self, query, cancellation=None, *, is_repeatable=True, is_exempt=False):
        options = {"is_repeatable": is_repeatable, "is_exempt": is_exempt}
        return self.pool.submit(self.admission.run, query, cancellation or Cancellation(), **options)

    def neighbour(self):
        self.started.set()
        self.released.wait(60)

    def victim(self):
        if self.released.is_set():
            return "rows"
        self.failed.set()
        raise ReadFailedError("no memory", sqlstate=OUT_OF_MEMORY)


@pytest.fixture
def contention():
    with ThreadPoolExecutor(3) as pool:
        state = Contention(pool)
        state.submit(state.neighbour)
        assert state.started.wait(60)
        yield state
        state.released.set()


def test_a_query_is_repeated_after_its_neighbour_and_delays_no_other_meanwhile(contention):
    victim = contention.submit(contention.victim)
    assert contention.failed.wait(60)
    assert contention.submit(lambda: "other").result(30) == "other"
    contention.released.set()
    assert victim.result(30) == "rows"


def test_a_query_can_be_cancelled_while_it_waits(contention):
    victim = contention.submit(contention.victim, cancellation := Cancellation())
    assert contention.failed.wait(60)
    cancellation.cancel()
    assert isinstance(victim.exception(30), ReadCancelledError)


def test_a_query_with_side_effects_is_not_repeated(contention):
    victim = contention.submit(contention.victim, is_repeatable=False, is_exempt=True)
    assert victim.exception(30).sqlstate == OUT_OF_MEMORY
