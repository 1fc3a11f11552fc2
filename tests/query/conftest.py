from random import Random

import pytest

import crescando


def fill(store):
    rng = Random(5)

    def maybe(value):
        return "NULL" if rng.random() < 0.15 else repr(value)

    store.sql("CREATE TABLE shops (id int PRIMARY KEY, region text)")
    store.sql("INSERT INTO shops VALUES (0, 'north'), (1, 'north'), (2, NULL), (3, 'south'), (9, 'west')")
    store.sql(
        "CREATE TABLE sales (id int PRIMARY KEY, shop int, kind text, price numeric(8,2), weight float8)"
    )
    rows = (
        f"({n}, {maybe(n % 5)}, {maybe(rng.choice('abc'))}, {maybe(rng.randrange(900) / 4)}, {rng.random()})"
        for n in range(200)
    )
    store.sql(f"INSERT INTO sales VALUES {', '.join(rows)}")
    store.sql("CREATE TABLE refunds AS SELECT shop, kind, price FROM sales WHERE id % 3 = 0")


@pytest.fixture(scope="module", params=[1, 3], ids=["one storage", "three"])
def store(request):
    with crescando.open(storages=request.param, timeout_s=120) as opened:
        fill(opened)
        yield opened
