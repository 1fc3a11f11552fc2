"""Joins of large tables, in batches and between writes, against a DuckDB that has the same rows."""

import asyncio
import random
import sys
import time

import duckdb
import numpy as np
import pyarrow as pa
import pytest

import crescando
from crescando.engine.scan import engine
from crescando.engine.scan.program_reads import ProgramBatch
from crescando.errors import DeadlineError, ReadFailedError
from crescando.query.execute.analytic import extracts
from tests.cluster.nodes.clusters import until
from tests.compute.compiled import using
from tests.scale import quick_cases, scaled
from tests.sql.paths import duckdb_runs

QUERIES = [
    """SELECT region, color, sum(amount * weight), count(DISTINCT day)
        FROM sales JOIN shops ON shop = shops.id
        JOIN items ON item = items.id WHERE size < {a} AND weight > {b} AND day BETWEEN {b} AND {b} + 40
        GROUP BY region, color""",
    """SELECT region, min(code), count(*) FROM sales JOIN orders ON ord = orders.id
        JOIN shops ON orders.branch = shops.id WHERE total < {a} AND (size > {b} OR day < {a})
        GROUP BY region""",
    """SELECT sales.id, color FROM sales LEFT JOIN items ON code = label AND weight < {a}
        WHERE day = {b} ORDER BY amount DESC NULLS LAST, sales.id, color NULLS LAST LIMIT 20""",
    """SELECT count(*), sum(stock) FROM sales JOIN stocks ON place = shop AND product = item
        WHERE stock > {a}""",
    """SELECT count(*), sum(amount) FROM sales WHERE day < {a}
        AND NOT EXISTS (SELECT 1 FROM orders WHERE orders.id = ord AND total > {b})""",
    """SELECT count(*) FROM orders WHERE total = {a} AND EXISTS
        (SELECT 1 FROM sales WHERE ord = orders.id AND shop <> branch AND day > {b})""",
    """SELECT count(*) FROM sales WHERE item NOT IN
        (SELECT product FROM stocks WHERE stock = {a} AND place < {b})""",
    """SELECT count(*), sum(amount) FROM sales s JOIN items ON item = items.id WHERE weight = {a}
        AND amount > (SELECT avg(amount) FROM sales WHERE item = items.id AND day > {b})""",
    """SELECT n, count(*) FROM (SELECT orders.id, count(sales.id) AS n FROM orders
        LEFT JOIN sales ON ord = orders.id AND day < {a} WHERE total < 10 GROUP BY orders.id) g GROUP BY n""",
    """SELECT color, sum(CASE WHEN size > {a} THEN amount ELSE 0 END)
        FROM sales JOIN items ON wide = serial
        JOIN shops ON shop = shops.id GROUP BY color HAVING count(*) > {b}""",
]


def tables():
    """Return tables whose keys are NULL, missing or repeated in some rows."""
    rng = np.random.default_rng(5)

    def numbers(n, high, nulls=0.03, factor=1):
        return pa.array(rng.integers(0, high, n) * factor, mask=rng.random(n) < nulls)

    def strings(n, high, prefix):
        return pa.array([None if x is None else f"{prefix}{x}" for x in numbers(n, high).to_pylist()])

    n = 150_000
    sales = {"shop": numbers(n, 110), "item": numbers(n, 2_200), "ord": numbers(n, 45_000, nulls=0)}
    sales |= {"wide": numbers(n, 3_000, factor=10**13), "code": strings(n, 2_500, "c")}
    sales |= {"day": numbers(n, 100), "amount": numbers(n, 10**6)}
    items = {"label": strings(2_000, 2_400, "c"), "serial": numbers(2_000, 2_900, factor=10**13)}
    items |= {"color": strings(2_000, 7, "k"), "weight": numbers(2_000, 60)}
    columns = {
        "sales": sales,
        "items": items,
        "shops": {"region": strings(100, 5, "r"), "size": numbers(100, 60)},
        "orders": {"branch": numbers(40_000, 105), "total": numbers(40_000, 60)},
        "stocks": {
            "place": numbers(50_000, 100),
            "product": numbers(50_000, 2_000, 0.002),
            "stock": numbers(50_000, 60),
        },
    }
    return {
        x: pa.table({"id": rng.permutation(len(next(iter(y.values())))), **y}) for x, y in columns.items()
    }


def write(rng):
    table, column, high = rng.choice(
        [("sales", "item", 2_200), ("items", "weight", 60), ("orders", "total", 60)]
    )
    if rng.random() < 0.3:
        return f"DELETE FROM {table} WHERE id % 97 = {rng.randrange(97)}"
    return f"UPDATE {table} SET {column} = {rng.randrange(high)} WHERE id % 50 = {rng.randrange(50)}"


@pytest.fixture(scope="module", params=[1, 3])
def pair(request):
    with crescando.open(storages=request.param, timeout_s=120) as store, duckdb.connect() as peer:
        for name, rows in tables().items():
            store.create_table(name, like=rows, primary_key="id").insert(rows).result()
            peer.from_arrow(rows).create(name)
        yield store, peer


def ordered(rows):
    """Sums are decimals in the store and integers in DuckDB, which print alike."""
    return sorted(tuple(map(str, row)) for row in rows)


@quick_cases("*numba*", "*-[05]-numpy")
@pytest.mark.parametrize("kernel_set", ["numpy", "numba"])
@pytest.mark.parametrize("number", range(len(QUERIES)))
def test_batches_between_writes_agree_with_duckdb(pair, number, kernel_set):
    (store, peer), rng = pair, random.Random(f"{number} {kernel_set}")

    async def answers(batch):
        return await asyncio.gather(*map(store.sql_nowait, batch))

    with using(kernel_set), duckdb_runs() as fallback:
        for size in scaled((1, 9), (1, 9, 70, 1, 2, 64)):
            batch = [QUERIES[number].format(a=rng.randrange(5, 60), b=rng.randrange(50)) for _ in range(size)]
            sql = write(rng)
            store.sql(sql), peer.execute(sql)
            for sql, found in zip(batch, asyncio.run(answers(batch)), strict=True):
                assert ordered(found.rows()) == ordered(peer.execute(sql).fetchall()), sql
    assert not fallback.called


ENDLESS = """SELECT count(*) FROM sales a JOIN sales b ON a.day = b.day JOIN sales c ON c.shop = b.shop
    WHERE a.amount + c.amount < 0"""


def test_a_long_join_stalls_no_key_operation_and_can_be_cancelled(pair):
    store, _ = pair
    handle = store.sql_nowait(ENDLESS)
    with pytest.raises(DeadlineError):
        handle.result(0.3)
    for n in range(20):
        store.sql("UPDATE shops SET size = size WHERE id = ?", (n,), timeout_s=30)
        assert len(store.sql("SELECT id FROM shops WHERE id = ?", (n,), timeout_s=30)) == 1
    assert not handle.done()
    until(is_scanning, "the scan runs")

    handle.cancel()
    end_s = time.monotonic() + 60
    while any(is_scanning() or time.sleep(0.01) for _ in range(5)):
        assert time.monotonic() < end_s, "the scan goes on"


def test_a_limit_without_an_order_ends_a_join_early(pair):
    query = "SELECT a.id, b.id FROM sales a JOIN sales b ON a.id % 2 = b.id % 2 LIMIT 3"
    with duckdb_runs() as fallback:
        assert (len(pair[0].sql(query, timeout_s=30)), fallback.called) == (3, False)


def is_scanning():
    return any(frame.f_code is ProgramBatch.resume.__code__ for frame in frames())


def frames():
    for frame in sys._current_frames().values():
        while frame is not None:
            yield frame
            frame = frame.f_back


def test_a_join_beyond_the_memory_limit_is_refused_with_its_cause(monkeypatch):
    monkeypatch.setattr(engine, "READ_BYTES_MAX", 2 << 20)  # The client's own engine has no pool.
    use_pool = engine.ScanEngine.use_pool

    def with_limit(self, pool, keeps_join_limit):
        self.limit_memory(2 << 20)
        use_pool(self, pool, keeps_join_limit=True)

    monkeypatch.setattr(engine.ScanEngine, "use_pool", with_limit)
    query = "SELECT count(b.amount) FROM t a JOIN t b ON a.id = b.id + 0 WHERE b.id < ?"
    with crescando.open() as store:
        rows = pa.table({"id": np.arange(100_000), "amount": np.arange(100_000)})
        store.create_table("t", like=rows, primary_key="id").insert(rows).result()
        with duckdb_runs() as fallback:
            assert (store.sql(query, (10**6,)).rows(), fallback.called) == ([(100_000,)], True)
        monkeypatch.setattr("crescando.query.cut.shared_join.has_duckdb", lambda: False)

        assert store.sql(query, (1_000,)).rows() == [(1_000,)]
        with pytest.raises(ReadFailedError, match="needs more than 2 MiB of memory") as raised:
            store.sql(query, (10**6,))
        assert raised.value.sqlstate == "53200"


@quick_cases(every=2)
def test_statements_in_duckdb_share_their_extracts(pair, monkeypatch):
    store, peer = pair[0].subsession(execution="duckdb"), pair[1]
    query = "SELECT sum(r) FROM (SELECT rank() OVER (ORDER BY amount) AS r FROM sales WHERE amount > {}) w"
    fetch, n_fetches = extracts.ExtractFetch.at_one_position, []
    monkeypatch.setattr(extracts.ExtractFetch, "at_one_position", lambda *x: n_fetches.append(1) or fetch(*x))

    def check(bounds):
        handles = [store.sql_nowait(query.format(each)) for each in bounds]
        for bound, handle in zip(bounds, handles, strict=True):
            assert handle.result().rows() == peer.execute(query.format(bound)).fetchall()

    check([1])
    check([2])
    check(range(3, 9))
    check([0, 999_000])
    assert len(n_fetches) == 3

    for each in (store.sql, peer.execute):
        each("UPDATE sales SET amount = 7 WHERE id < 500")
    check([5])
    assert len(n_fetches) == 4
