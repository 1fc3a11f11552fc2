"""An upsert of many rows by a unique key has the effect of upserting them one by one."""

import datetime
import math
import random
import uuid
from collections import Counter
from contextlib import nullcontext

import pytest

import crescando
from crescando.errors import ConstraintError
from tests.scale import quick_cover

KEYS = {
    "string": ("a TEXT, b INT", "a", lambda n: (f"key {n}", 0)),
    "uuid": ("a UUID, b INT", "a", lambda n: (str(uuid.UUID(int=n * 2**70 + 0xABC)).upper(), 0)),
    "float": ("a DOUBLE, b INT", "a", lambda n: (math.nan if n == 7 else n / 4, 0)),
    "decimal": ("a DECIMAL(6, 2), b INT", "a", lambda n: (n, 0)),
    "pair": ("a DATE, b SMALLINT", "b, a", lambda n: (datetime.date(2025, 1, 1 + n % 8), n // 8)),
}
ACTIONS = [
    "SET note = excluded.note, n = {t}.n + 1",
    "SET n = {t}.n + excluded.id WHERE excluded.note IS NOT NULL AND {t}.id % 3 > 0",
    "SET note = {t}.note || excluded.note",
]
MODES = {
    "alone": nullcontext,
    "with locks": lambda store: store.begin(locks=True),
    "serializable": lambda store: store.begin(),
}


def upsert(target, table, key, action, rows):
    values = ", ".join(["(?, ?, ?, ?)"] * len(rows))
    statement = (
        f"INSERT INTO {table} (id, a, b, note) VALUES {values} "
        f"ON CONFLICT ({key}) DO UPDATE {action.format(t=table)} RETURNING id, note, n, twice"
    )
    return target.sql(statement, [value for row in rows for value in row]).rows()


@quick_cover
@pytest.mark.parametrize("n_storages", [1, 3])
@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("kind", KEYS)
def test_many_rows_have_the_effect_of_single_ones(kind, mode, n_storages):
    (columns, key, key_of), rng = KEYS[kind], random.Random(kind)
    with crescando.open(storages=n_storages) as store:
        for table in ("together", "singly"):
            store.sql(
                f"""CREATE TABLE {table} (id INT PRIMARY KEY, {columns}, note VARCHAR(40), n INT DEFAULT 0,
                twice INT GENERATED ALWAYS AS (2 * n) STORED, UNIQUE ({key}))"""
            )
        for number, action in enumerate(ACTIONS * 2):
            keys = [*map(key_of, rng.sample(range(60), 24)), (None, 1), (None, 1)]
            rows = [(100 * number + at, *x, rng.choice([None, "x", f"é{at}"])) for at, x in enumerate(keys)]
            with MODES[mode](store) as target:
                returned = upsert(target, "together", key, action, rows)
            expected = [x for row in rows for x in upsert(store, "singly", key, action, [row])]
            assert Counter(returned) == Counter(expected)
            tables = (store.sql(f"SELECT * FROM {x} ORDER BY id").rows() for x in ("together", "singly"))
            assert repr(next(tables)) == repr(next(tables))


def test_a_violation_in_one_row_changes_none():
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id INT PRIMARY KEY, code INT UNIQUE, n INT CHECK (n < 40))")
        store.sql("INSERT INTO t SELECT x, x, x FROM generate_series(1, 20) AS s (x)")
        values = ", ".join(f"({100 + n}, {n}, {n})" for n in range(1, 31))
        with pytest.raises(ConstraintError, match="t_n_check"):
            store.sql(f"INSERT INTO t VALUES {values} ON CONFLICT (code) DO UPDATE SET n = t.n + excluded.n")
        assert store.sql("SELECT count(*), sum(n) FROM t").rows() == [(20, 210)]
