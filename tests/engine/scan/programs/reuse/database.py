"""Tables of many real zones in several segments, and an engine that keeps results for them."""

import re
from collections import Counter
from contextlib import ExitStack
from typing import NamedTuple
from unittest.mock import patch

import numpy as np
import pyarrow as pa

import crescando
from crescando.compute import warming
from crescando.compute.kernels.program_format import ZONE_ROWS
from crescando.engine.scan.programs.binding import Binding
from crescando.engine.scan.programs.reuse import questions, refresh
from crescando.engine.storage import segment_set, table
from crescando.spec import ClusterSpec
from tests.compute.compiled import using
from tests.query.composed.large import engine

SEGMENT_ROWS = 4 * ZONE_ROWS
SALES_PER_ORDER, ORDERS_PER_SHOP, N_TAGS = 8, 64, 12
TIMEOUT_S = 120

_START = np.datetime64("2024-03-01T00:00:00", "us")
_MINUTE = np.timedelta64(1, "m")

TABLES = {
    "sales": "id int PRIMARY KEY, at timestamptz, ord int, kind int, qty int, big bigint, ratio float8, "
    "price numeric(12, 2), tag text, batch text, rate float8, spare int",
    "orders": "id int PRIMARY KEY, ref int, at timestamptz, shop int, status text, fee int, spare int",
    "shops": "id int PRIMARY KEY, region text, size int, batch text",
    "tags": "id int PRIMARY KEY, tag text, family text, weight int",
}

_EAGER = {
    "WORK_MIN": 0,
    "ZONES_MIN": 2,
    "RUN_WORK_PER_WORD": 0,
    "TOTAL_WORK_PER_WORD": 0,
    "MERGED_RUN_WORK": 1_000,
    "NEIGHBOURS": 0,
    "PAUSE_MAX": 0,
}


def time_of(sale):
    """Return the time of a sale's id as a literal."""
    return f"'{_START + sale * _MINUTE}+00'"


def _strings(prefix, numbers):
    return np.char.add(prefix, numbers.astype(str))


def rows_of(name, ids, rng):
    """Return new rows. Times and references follow the ids, so that a change affects only some zones."""

    def numbers(end):
        return rng.integers(0, end, len(ids))

    def nullable(values):
        return pa.array(values, mask=rng.random(len(ids)) < 0.03)

    def times(minutes):
        return pa.array(_START + minutes * _MINUTE, pa.timestamp("us", "UTC"))

    if name == "sales":
        shops = ids // (SALES_PER_ORDER * ORDERS_PER_SHOP)
        columns = {
            "at": times(ids),
            "ord": nullable(ids // SALES_PER_ORDER),
            "kind": numbers(5),
            "qty": nullable(numbers(50) + ids // 1_000),
            "big": nullable((numbers(20) - ids // 2_000) * 10**11),
            "ratio": nullable((numbers(2_000) - 1_000) / 7),
            "price": nullable(numbers(9_999) / 4).cast(pa.decimal128(12, 2)),
            "tag": nullable(_strings("t", numbers(N_TAGS))),
            "batch": _strings("b", shops),
            "rate": shops + 0.5,
        }
    elif name == "orders":
        columns = {
            "ref": ids,
            "at": times(ids * SALES_PER_ORDER),
            "shop": nullable(ids // ORDERS_PER_SHOP),
            "status": nullable(_strings("s", numbers(4))),
            "fee": numbers(20),
        }
    elif name == "shops":
        columns = {"region": _strings("r", ids % 5), "size": ids % 9, "batch": _strings("b", ids)}
    else:
        columns = {"tag": _strings("t", ids), "family": _strings("f", ids % 3), "weight": ids % 7}
    return pa.table({"id": ids} | columns)


class Answer(NamedTuple):
    """`rows` counts their representations, which distinguish scales and the two zeros of a float."""

    rows: Counter
    n_reused_rows: int


class WrongAnswerError(AssertionError):
    """A refresh differs from a scan."""


class Database(ExitStack):
    """A store with `TABLES`. The joined tables lack each id that ends in 7."""

    def __init__(self, n_zones, *, seed=0, storages=1, replication=1):
        super().__init__()
        self.rng, self.n_sales = np.random.default_rng(seed), n_zones * ZONE_ROWS + 100
        self._spec = ClusterSpec(storages=storages, replication=replication, scan_threads=2)
        self.may_reuse, self.bindings = True, []

    def open(self):
        if loading := warming.warm_kernels():
            loading.join()
        for each in (
            using("numba"),
            # Shorter time slices would only add thread switches.
            patch.object(engine, "_THRESHOLD", re.compile(r"\w*ROWS_MIN")),
            engine.scaled_thresholds(8 * ZONE_ROWS, favors_kept=False),
            patch.object(segment_set, "SEGMENT_ROWS_MAX", SEGMENT_ROWS),
            patch.object(table, "GC_STRINGS_MIN", 64),
            patch.object(questions, "STEP_ZONES", 1),
            patch.multiple(refresh, **_EAGER),
            self._observing_bindings(),
        ):
            self.enter_context(each)
        self.store = self.enter_context(crescando.open(spec=self._spec, timeout_s=TIMEOUT_S))

    def create_tables(self):
        for name in TABLES:
            self.create(name)

    def _observing_bindings(self):
        initialize = Binding.__init__

        def observed(binding, *args, **options):
            initialize(binding, *args, **options)
            binding.may_reuse = self.may_reuse
            self.bindings.append(binding)

        return patch.object(Binding, "__init__", observed)

    def n_ids(self, name):
        n_orders = self.n_sales // SALES_PER_ORDER
        return {
            "sales": self.n_sales,
            "orders": n_orders,
            "shops": n_orders // ORDERS_PER_SHOP,
            "tags": N_TAGS,
        }[name]

    def create(self, name):
        self.store.sql(f"DROP TABLE IF EXISTS {name}")
        self.store.sql(f"CREATE TABLE {name} ({TABLES[name]})")
        self.fill(name)

    def fill(self, name):
        ids = np.arange(self.n_ids(name))
        # The shops are reversed, so that their strings have other codes than those of the sales.
        self.insert(name, ids if name == "sales" else ids[ids % 10 != 7][:: -1 if name == "shops" else 1])

    def insert(self, name, ids):
        self.store.table(name).insert(rows_of(name, ids, self.rng)).result()

    def answer(self, sql, session=None, *, may_reuse=True):
        self.may_reuse, self.bindings = may_reuse, []
        try:
            rows = Counter([repr(tuple(row)) for row in (session or self.store).sql(sql)])
        finally:
            self.may_reuse = True
        return Answer(rows, sum([each.n_reused_rows for each in self.bindings]))

    def compare(self, sql, session=None, n_viewers=1):
        """Return the answer of each viewer, or raise `WrongAnswerError`."""
        # The scan comes last, since it would bring the memos and bounds up to date for the refreshes.
        answers = [self.answer(sql, session) for _ in range(n_viewers)]
        expected = self.answer(sql, session, may_reuse=False)
        assert not expected.n_reused_rows
        for found in answers:
            if found.rows != expected.rows:
                extra, missing = list(found.rows - expected.rows), list(expected.rows - found.rows)
                raise WrongAnswerError(f"{sql}\n  refresh: {extra[:3]}\n  scan: {missing[:3]}")
        return answers

    def snapshot(self):
        """Return a session in a transaction that sees the present state."""
        session = self.store.subsession()
        session.sql("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")
        session.sql("SELECT count(*) FROM tags")
        return session
