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
from tests.scale import scaled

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
