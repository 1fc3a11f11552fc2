"""Random schedules of large statements at the real thresholds, compared with PostgreSQL.

``CRESCANDO_SCHEDULES=FIRST:END,...`` selects the seeds, which are divided among the layouts. ``-s`` shows
what the schedules have covered.
"""

import os
from collections import Counter
from contextlib import ExitStack

import pytest
from crescando_postgres import ServerThread
from postgres_large_schedules import LargeSchedule
from postgres_schedules import PostgresSessions, ScheduleError, ServerSessions
from test_postgres_dialect import referee  # noqa: F401

import crescando
from crescando.client.locks.statements.implicit import ClaimedLocks
from crescando.locking.modes import LockStrength
from tests.scale import full_only, scaled

pytestmark = [pytest.mark.slow, pytest.mark.real_thresholds]

LAYOUTS = {"one server": (1, 1), "two servers": (2, 1), "two servers and three partitions": (2, 3)}


@pytest.fixture
def layout():
    return "one server"


@pytest.fixture
def both(layout, referee):  # noqa: F811
    n_servers, n_partitions = LAYOUTS[layout]
    with ExitStack() as stack:
        store = stack.enter_context(
            crescando.open(storages=n_partitions, replication=1, atomic_statements=True, timeout_s=120)
        )
        stores = [store, *(stack.enter_context(store.session(f"server{n}")) for n in range(1, n_servers))]
        servers = [stack.enter_context(ServerThread(each)) for each in stores]
        yield ServerSessions(stack, *servers), PostgresSessions(stack, referee.info.dsn)


@pytest.mark.timeout(scaled(600, 7200))
@pytest.mark.parametrize("layout", LAYOUTS)
def test_large_schedules_give_the_results_of_postgresql(both, layout):
    ranges = os.environ.get("CRESCANDO_SCHEDULES", scaled("0:9", "0:1000")).split(",")
    seeds = [seed for each in ranges for seed in range(*map(int, each.split(":")))]
    counts, failures = Counter(), []
    for seed in seeds:
        if seed % len(LAYOUTS) == list(LAYOUTS).index(layout):
            try:
                counts += LargeSchedule(*both, seed).run()
            except ScheduleError as error:
                print(error, end="\n\n", flush=True)
                failures.append(seed)
    print(dict(sorted(counts.items())))
    assert not failures


RARE_SCHEDULES = {
    "a deferred key after a fence of its parent": ("two servers", 16),
    "a deferred key beside a fork of its parent": ("one server", 114),
    "a new reference to a forked parent": ("one server", 336),
    "a commit beside a serializable MERGE": ("two servers", 256),
    "a locking clause on a snapshot after a fence": ("one server", 264),
    "a write behind DDL that waits for a fork": ("two servers and three partitions", 500),
    "a write beside the locked rows of a fork": ("two servers and three partitions", 806),
    "a large RETURNING beside a fork": ("two servers", 388),
}


@pytest.mark.parametrize(("layout", "seed"), RARE_SCHEDULES.values(), ids=RARE_SCHEDULES)
def test_rare_schedules(both, seed):
    assert LargeSchedule(*both, seed).run().keys() & {"equal throughout", "notices_a_change_later"}


@full_only
@pytest.mark.parametrize("covers", [True, False], ids=["every row", "no row"])
def test_the_comparison_finds_claims_on_the_wrong_rows(both, monkeypatch, covers):
    def wrong_rows(self, names, *, with_running):
        yield from ()
        return dict.fromkeys(names if covers else (), LockStrength.UPDATE)

    def run():
        for seed in range(100):
            LargeSchedule(*both, seed).run()

    monkeypatch.setattr(ClaimedLocks, "_covered", wrong_rows)
    with pytest.raises(ScheduleError, match=r"^seed \d+: differen"):
        run()
