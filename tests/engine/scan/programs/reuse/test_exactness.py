"""For each part of the key and of the recorded versions, a scenario whose answer is wrong without it."""

from functools import partial

import numpy as np
import pytest
from msgspec.structs import replace

from crescando.compute.kernels.program_format import ZONE_ROWS
from crescando.types import FULL_RING
from tests.engine.scan.programs.harness import Recorded, routed
from tests.engine.scan.programs.reuse import planted
from tests.engine.scan.programs.reuse.database import SEGMENT_ROWS, Database, WrongAnswerError, time_of
from tests.scale import quick_cases

TOTAL = "SELECT kind, count(*), sum(qty) FROM sales {} GROUP BY 1"
ALL = TOTAL.format("")
ORDERS = "SELECT count(o.id), sum(fee) FROM sales s LEFT JOIN orders o ON o.ref = s.ord"
SHOPS = "SELECT count(h.id), sum(size) FROM sales s LEFT JOIN shops h ON "
SNOWFLAKE = "SELECT sum(size) FROM sales s JOIN orders o ON o.id = s.ord JOIN shops h ON h.id = o.shop"
NOT_IN = "SELECT count(*) FROM sales WHERE ord NOT IN (SELECT ref FROM orders)"
GROUPED = "SELECT sum(n) FROM sales JOIN (SELECT ref, sum(fee) AS n FROM orders GROUP BY 1) g ON ref = ord"

UPDATE = "UPDATE sales SET qty = 999 WHERE id = 5000"
DELETE = "DELETE FROM sales WHERE id = 5000"
NEW_FEE = "UPDATE orders SET fee = fee + 1 WHERE id = 100"
NEW_ORDER = "INSERT INTO orders (id, ref, fee) VALUES (107, 107, 1)"
NEW_SHOP = "INSERT INTO shops VALUES (7, 'r0', 1, 'b7')"


@pytest.fixture(scope="module")
def shared():
    with Database(10) as opened, routed("scanned"):
        opened.open()
        yield opened


@pytest.fixture
def database(shared):
    shared.create_tables()
    return shared


def keep(database, sql):
    assert database.compare(sql, n_viewers=3)[-1].n_reused_rows


def since(sale):
    return TOTAL.format(f"WHERE at >= {time_of(sale)}")


def another(first, second):
    def scenario(database):
        keep(database, first)
        database.compare(second)

    return scenario


def after(sql, *writes):
    def scenario(database):
        keep(database, sql)
        for each in writes:
            database.store.sql(each)
        database.compare(sql)

    return scenario


def before(sql, write):
    """Return a scenario in which a snapshot meets the results of a later state."""

    def scenario(database):
        with database.snapshot() as old:
            database.store.sql(write)
            keep(database, sql)
            database.compare(sql, old)

    return scenario


def moved_joined_bound(comparison):
    return another(*(f"{ORDERS} AND o.at {comparison} {time_of(sale)}" for sale in (20_000, 20_016)))


def another_scope(database):
    recorded = Recorded(database.store, [ALL])
    for _ in range(3):
        recorded.answers()
    assert database.bindings[-1].n_reused_rows
    low, high = FULL_RING
    half = [replace(recorded.reads[0], scope=(type(FULL_RING)(low, high // 2),))]
    found = recorded.answers(half)
    database.may_reuse = False
    expected = recorded.answers(half)
    database.may_reuse = True
    if sorted(found[0]) != sorted(expected[0]):
        raise WrongAnswerError


def evicted_memo(database):
    """The new memo numbers its results in another order, since it sees the latest rows first."""
    sql = "SELECT md5((ord / 500)::text), count(*) FROM sales WHERE at >= {} GROUP BY 1"
    keep(database, sql.format(time_of(0)))
    database.bindings[-1].resources.memos.clear()
    for sale in 35_000, 0:
        database.answer(sql.format(time_of(sale)), may_reuse=False)
    database.compare(sql.format(time_of(0)))


def dictionary_cleanup(database):
    sql = "SELECT tag, count(*) FROM sales WHERE id < 40000 GROUP BY 1"
    # A write before the first scan leaves no version, so only the identity of the segments differs later.
    database.store.sql("UPDATE sales SET tag = NULL WHERE tag < 't3'")
    churn = [f"UPDATE sales SET tag = '{n} ' || id WHERE id > 41000" for n in range(8)]
    after(sql, *churn)(database)


def new_joined_segment(database):
    keep(database, ORDERS)
    database.insert("orders", np.append(np.arange(10**6, 10**6 + SEGMENT_ROWS), 107))
    database.compare(ORDERS)


def null_in_not_in(database):
    # The first NULL of a column would lead to new code, and thus to another key.
    database.store.sql("INSERT INTO orders (id) VALUES (7)")
    database.store.sql("DELETE FROM orders WHERE id = 7")
    after(NOT_IN, "INSERT INTO orders (id) VALUES (17)")(database)


def appended(n_rows):
    return f"INSERT INTO sales (id, kind, qty) SELECT id + 100000, kind, qty FROM sales WHERE id < {n_rows}"


def without(part):
    return partial(planted.key_without, part)


CASES = {
    "code": (another(ALL, ALL.replace("qty", "ord")), without("code")),
    "constants": (another(*(TOTAL.format(f"WHERE qty <> {n}") for n in (30, 31))), without("constants")),
    "joined constants": (another(*(f"{ORDERS} AND fee <> {n}" for n in (3, 4))), without("constants")),
    "scope": (another_scope, without("scope")),
    "memos": (evicted_memo, without("memos")),
    "rounded period": (another(since(1_000), since(9_000)), planted.total_of_any_period),
    "clipped period": (another(since(1_000), since(5_000)), planted.runs_of_any_period),
    "ends of the period": (another(since(1_000), since(1_001)), planted.without_edges),
    "compaction": (
        after(ALL, "DELETE FROM sales WHERE id < 5000", UPDATE.replace("5000", "41000")),
        planted.without_segment_identity,
    ),
    "dictionary cleanup": (dictionary_cleanup, planted.without_segment_identity),
    "segment order": (
        after(ALL, f"DELETE FROM sales WHERE id < {SEGMENT_ROWS}", UPDATE),
        planted.without_segment_order,
    ),
    "append": (after(ALL, appended(1)), planted.keeping_partial_zones),
    "later append": (before(ALL, appended(ZONE_ROWS)), planted.accepting_later_rows),
    "update": (after(ALL, UPDATE), planted.without_updates),
    "update of a filter": (
        after(TOTAL.format("WHERE batch <> 'b0'"), "UPDATE sales SET batch = 'b0' WHERE id = 5000"),
        planted.without_updates,
    ),
    "update of the period": (
        after(since(1_000), f"UPDATE sales SET at = {time_of(0)} WHERE id = 20000"),
        planted.without_updates,
    ),
    "update of a probe": (after(ORDERS, "UPDATE sales SET ord = 7 WHERE id < 9"), planted.without_updates),
    "later update": (before(ALL, UPDATE), planted.without_updates),
    "deletion": (after(ALL, DELETE), planted.without_deletions),
    "later deletion": (before(ALL, DELETE), planted.without_deletions),
    "joined update": (after(ORDERS, NEW_FEE), planted.without_updates),
    "later joined update": (before(ORDERS, NEW_FEE), planted.without_updates),
    "update in a grouped subquery": (after(GROUPED, NEW_FEE), planted.without_updates),
    "joined deletion": (after(ORDERS, "DELETE FROM orders WHERE id = 100"), planted.without_deletions),
    "joined insert": (after(ORDERS, NEW_ORDER), planted.without_joined_row_counts),
    "later joined insert": (before(ORDERS, NEW_ORDER), planted.without_joined_row_counts),
    "joined key": (
        after(ORDERS, "UPDATE orders SET ref = ref + 6000 WHERE id < 2000"),
        planted.without_former_keys,
    ),
    "new joined segment": (new_joined_segment, planted.without_new_joined_segments),
    "joined compaction": (
        after(ORDERS, "DELETE FROM orders WHERE id < 2000", NEW_FEE),
        planted.without_lost_joined_segments,
    ),
    "snowflake": (after(SNOWFLAKE, NEW_SHOP), planted.without_indirect_changes),
    "string key": (after(SHOPS + "h.batch = s.batch", NEW_SHOP), planted.without_translated_strings),
    "computed key": (after(SHOPS + "h.id = s.ord / 64", NEW_SHOP), planted.without_untraced_changes),
    "NULL in NOT IN": (null_in_not_in, planted.without_untraced_changes),
    "moving bound": (
        another(*(f"SELECT count(*) FILTER (WHERE at < {time_of(x)}) FROM sales" for x in (20_000, 20_016))),
        planted.without_moving_bounds,
    ),
    "start of a joined period": (moved_joined_bound(">="), planted.without_joined_periods),
    "end of a joined period": (moved_joined_bound("<"), planted.without_joined_periods),
}


@pytest.mark.parametrize("case", CASES)
def test_a_refresh_equals_a_scan(database, case):
    scenario, _ = CASES[case]
    scenario(database)


@quick_cases(every=9)
@pytest.mark.parametrize("case", CASES)
def test_a_planted_bug_is_found(database, case):
    scenario, bug = CASES[case]
    with bug(), pytest.raises(WrongAnswerError):
        scenario(database)
