"""The torture test across hosts: its checkers find planted bugs, and a short run passes."""

import random
from itertools import count
from math import inf

import pytest

import crescando
from tests.cluster.nodes.hosts import why_not
from tests.cluster.nodes.torture.hosts.client import Worker, create_tables, final_state
from tests.cluster.nodes.torture.hosts.registers import INITIAL, Access, check_register
from tests.cluster.nodes.torture.hosts.run import run
from tests.cluster.nodes.torture.hosts.verdict import violations
from tests.scale import full_only


def is_linearizable(pending, value=INITIAL):
    """Try every order."""
    first_end_s = min((each.end_s for each in pending), default=inf)
    return first_end_s == inf or any(
        is_linearizable(pending - {each}, each.written or value)
        for each in pending
        if each.start_s <= first_end_s and each.read in (None, value)
    )


def random_history(rng):
    """A register that sometimes returns an old or future value, and sometimes loses a write."""
    value = INITIAL
    for now in range(1, 8):
        seen = value if rng.random() < 0.85 else rng.randrange(now + 2)
        read, written = rng.choice(((seen, None), (None, now), (seen, now)))
        end_s = inf if written and rng.random() < 0.2 else now + rng.expovariate(1)
        yield Access(now - rng.expovariate(1), end_s, read, written)
        if written and rng.random() < 0.85:
            value = written


def test_register_checker_agrees_with_exhaustive_search():
    n_valid = 0
    for seed in range(3000):
        history = list(random_history(random.Random(seed)))
        is_valid = is_linearizable(frozenset(history))
        assert (check_register(history) == []) == is_valid, seed
        n_valid += is_valid
    assert 1000 < n_valid < 2000


class CachingWorker(Worker):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.cache = {}

    def read(self, event):
        super().read(event)
        event["read"] = self.cache.setdefault(event["key"], event["read"])


def events_of(store, kind):
    create_tables(store)
    worker = kind(store, random.Random(1), count(1))
    return [worker.step() for _ in range(200)]


def test_stale_reads_are_found():
    with crescando.open() as store:
        assert "register" in violations(events_of(store, CachingWorker), final_state(store))[0]


def test_lost_writes_of_each_kind_are_found():
    with crescando.open() as store:
        events = events_of(store, Worker)
        assert violations(events, final_state(store)) == []
        table = next(each["table"] for each in events if "table" in each)
        undo = (
            f"DROP TABLE {table}" if table in store.tables() else f"CREATE TABLE {table} (id INT PRIMARY KEY)"
        )
        for prefix, statement in {
            "register ": "UPDATE registers SET value = 0",
            "load: ": "DELETE FROM loaded WHERE k % 2 = 0",
            "bank: transfer": "DELETE FROM receipts",
            "table ": undo,
        }.items():
            store.sql(statement)
            assert any(each.startswith(prefix) for each in violations(events, final_state(store))), prefix


@full_only
@pytest.mark.slow
@pytest.mark.timeout(900)
def test_cluster_recovers_with_outdated_files(tmp_path):
    if reason := why_not():
        pytest.skip(reason)
    assert run(tmp_path, 1, ["replace_host", "power_failure"])["violations"] == []
