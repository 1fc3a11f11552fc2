"""Rows that were read by key are grouped and sorted without arrays, with the results of a scan."""

import datetime as dt
import random
from decimal import Decimal

import pytest

import crescando
from crescando.client.execution import local_rows
from crescando.errors import ReadFailedError

COLUMNS = {
    "i": ("INT", [None, -3, 0, 7, (1 << 31) - 1]),
    "b": ("BIGINT", [None, 1, -(1 << 62), 1 << 62, 10**17]),
    "f": ("DOUBLE", [None, float("nan"), float("inf"), -1.5, 2.0]),
    "d": ("DECIMAL(18, 2)", [None, Decimal("-0.25"), Decimal("1.50"), Decimal("9" * 16)]),
    "s": ("TEXT", [None, "", "a", "B", "é", "\U0001f600", "\uffff"]),
    "t": ("DATE", [None, dt.date(1969, 1, 1), dt.date(2020, 2, 3)]),
    "o": ("BOOLEAN", [None, True, False]),
}


@pytest.fixture(scope="module")
def filled():
    rng = random.Random(1)
    with crescando.open() as store:
        store.sql(
            f"CREATE TABLE t (id INT PRIMARY KEY, {', '.join(f'{x} {y[0]}' for x, y in COLUMNS.items())})"
        )
        store.table("t").insert(
            [(n, *(rng.choice(x) for _, x in COLUMNS.values())) for n in range(60)]
        ).result()
        yield store


def random_query(rng):
    a, b = rng.sample(list(COLUMNS), 2)
    up, down = (rng.choice(["", " DESC", " NULLS FIRST", " DESC NULLS LAST"]) for _ in range(2))
    bounds = rng.choice(["", " LIMIT 3", " LIMIT 2 OFFSET 1", " OFFSET 2"])
    value = rng.choice([f"sum({rng.choice('ibd')})", f"min({b})", f"max({b})", f"count({b})", "count(*)"])
    return rng.choice(
        [
            f"SELECT {a}, id FROM t WHERE {{}} ORDER BY {a}{up}, {b}{down}, id{bounds}",
            f"SELECT DISTINCT {a}, {b} FROM t WHERE {{}} ORDER BY {b}{up}, {a}{down}{bounds}",
            f"SELECT {value}, {a}, count(*) FROM t WHERE {{}} GROUP BY {a} ORDER BY 1{up}{bounds}",
            f"SELECT {value} FROM t WHERE {{}}",
            f"SELECT count(*), {value} FROM t WHERE {{}}{bounds}",
        ]
    )


def outcome(store, text):
    try:
        answer = store.sql(text)
    except ReadFailedError as error:
        return error.sqlstate
    return repr(answer.rows()), answer.types, len(answer.names)


def test_reads_by_key_equal_scans(filled, monkeypatch):
    finished, original, rng = [], local_rows.LocalGroups.finished, random.Random(2)
    monkeypatch.setattr(local_rows.LocalGroups, "finished", lambda x: finished.append(x) or original(x))
    for _ in range(200):
        query, low = random_query(rng), rng.randrange(70)
        keys = ", ".join(map(str, range(low, low + rng.randrange(1, 12))))

        assert outcome(filled, query.format(f"id IN ({keys})")) == outcome(
            filled, query.format(f"id + 0 IN ({keys})")
        ), query
    assert finished
