"""The client's work on the groups of a read takes few interpreter calls, however many groups there are."""

import pytest

import crescando
from crescando.query.cut.remainder import Remainder
from crescando.query.execute.groups import GroupClauses
from tests.compute.compiled import using
from tests.engine.workbench import count_calls

RANKING = "SELECT name, sum(total), avg(total) FROM t WHERE id <= {} GROUP BY 1 ORDER BY 3 DESC, 1 LIMIT 10"
ROUNDED = "SELECT name, round(avg(total), 2) FROM t WHERE id <= {} GROUP BY 1 HAVING count(*) > 0"
RUNNING = "SELECT id / 10, sum(sum(total)) OVER (ORDER BY id / 10) FROM t WHERE id <= {} GROUP BY 1"


@pytest.fixture(scope="module")
def store():
    with using("numba"), crescando.open() as opened:
        columns = "n AS id, 'item ' || n AS name, (n % 900 / 100.0)::numeric(8, 2) AS total"
        opened.sql(f"CREATE TABLE t AS SELECT {columns} FROM generate_series(1, 4000) g (n)")
        yield opened


@pytest.mark.parametrize("n_rows", [100, 4_000])
@pytest.mark.parametrize(
    ("query", "owner", "method", "calls_max"),
    [
        (RANKING, GroupClauses, "finish", 100),
        (ROUNDED, GroupClauses, "finish", 500),
        (RUNNING, Remainder, "run", 200),
    ],
    ids=["ranking", "rounded", "running"],
)
@pytest.mark.real_thresholds
def test_calls(store, monkeypatch, query, owner, method, calls_max, n_rows):
    def counted(*arguments):
        result, n_calls = count_calls(original, *arguments)
        counts.append(n_calls)
        return result

    counts, original = [], getattr(owner, method)
    monkeypatch.setattr(owner, method, counted)
    for _ in range(2):
        # A plan keeps the method that it was made with, so each test needs a statement of its own.
        store.sql(query.replace("WHERE", f"AS t{n_rows} WHERE").format(n_rows))
    assert len(counts) == 2
    assert counts[1] <= calls_max
