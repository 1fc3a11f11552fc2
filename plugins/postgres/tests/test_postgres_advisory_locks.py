"""Advisory locks: schedules against PostgreSQL, two servers, and holders that end."""

import random
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack

import pytest
from test_postgres_dialect import referee  # noqa: F401
from test_postgres_locks import connect, outcome
from test_postgres_two_servers import servers  # noqa: F401

from crescando.composition.backend.driver import ClientDriver
from crescando.routing import named_locks
from tests.scale import quick_cover, scaled

CALLS = ("pg_try_advisory_lock", "pg_try_advisory_xact_lock", "pg_advisory_unlock")
KEYS = ("1", "0, 1", "-5000000000")
OTHERS = ("BEGIN", "BEGIN", "COMMIT", "ROLLBACK", "SAVEPOINT s", "ROLLBACK TO s", "SELECT 1 / 0")


@pytest.fixture
def three(servers):  # noqa: F811
    """Two connections to one server, and one to the other."""
    with ExitStack() as stack:
        connections = [stack.enter_context(connect(servers[n].conninfo)) for n in (0, 0, 1)]
        yield connections
        for each in connections:
            if not each.closed:
                each.execute("ROLLBACK")
                each.execute("DISCARD ALL")


def test_random_calls_on_two_servers_give_the_results_of_postgresql(three, referee):  # noqa: F811
    rng, steps = random.Random(0), []
    with ExitStack() as stack:
        theirs = [stack.enter_context(connect(referee.info.dsn)) for _ in three]
        for _ in range(scaled(200, 3000)):
            call = f"{rng.choice(CALLS)}{rng.choice(('', '_shared'))}({rng.choice(KEYS)})"
            call = call if rng.random() < 0.9 else "pg_advisory_unlock_all()"
            number, statement = (
                rng.randrange(3),
                f"SELECT {call}" if rng.random() < 0.7 else rng.choice(OTHERS),
            )
            steps.append((number, statement))
            assert outcome(three[number], statement) == outcome(theirs[number], statement), steps[-30:]


def test_hashtext_has_the_values_of_postgresql(three, referee):  # noqa: F811
    query = "SELECT hashtext(substr('Zürich is the key of a lock', 1, n)) FROM generate_series(0, 27) n"
    assert outcome(three[0], f"{query} ORDER BY n") == outcome(referee, f"{query} ORDER BY n") != []


@quick_cover
@pytest.mark.parametrize("other", [1, 2])
@pytest.mark.parametrize("ending", ["unlock", "disconnect"])
def test_a_waiter_receives_the_lock(three, other, ending):
    holder, waiter = three[0], three[other]
    holder.execute("SELECT pg_advisory_lock(%s)", [7])
    for setting, sqlstate in (("lock_timeout", "55P03"), ("statement_timeout", "57014")):
        assert outcome(waiter, f"SET {setting} = 200; SELECT pg_advisory_lock_shared(7)") == sqlstate
    with ThreadPoolExecutor(1) as pool:
        taken = pool.submit(outcome, waiter, "SELECT pg_advisory_lock(7)")
        assert not wait([taken], 0.3).done
        holder.close() if ending == "disconnect" else holder.execute("SELECT pg_advisory_unlock(7)")
        assert taken.result(60) == [("",)]
    assert outcome(three[3 - other], "SELECT pg_try_advisory_lock_shared(7)") == [(False,)]


def test_a_deadlock_through_a_row_lock_is_detected(three):
    first, second, _ = three
    first.execute("CREATE TABLE advised (id int PRIMARY KEY); INSERT INTO advised VALUES (1)")
    first.execute("SELECT pg_advisory_lock(1)")
    second.execute("BEGIN; SELECT * FROM advised FOR UPDATE")
    with ThreadPoolExecutor(2) as pool:
        waits = [
            pool.submit(outcome, first, "SELECT * FROM advised FOR UPDATE"),
            pool.submit(outcome, second, "SELECT pg_advisory_xact_lock(1)"),
        ]
        assert next(iter(wait(waits, 60, "FIRST_COMPLETED").done)).result() in ("40P01", [(1,)])
        first.execute("SELECT pg_advisory_unlock_all()")
    assert [each.result() for each in waits].count("40P01") == 1


def test_the_locks_of_a_client_end_when_it_leaves_the_cluster(servers, three):  # noqa: F811
    with servers[0].store.session("leaving") as session:
        session._dispatcher.backend.config.set_lock((9).to_bytes(8), 0, True).result(60)
        assert outcome(three[0], "SELECT pg_try_advisory_lock(9)") == [(False,)]
    end_s = time.monotonic() + 60
    while outcome(three[0], "SELECT pg_try_advisory_lock(9)") != [(True,)]:
        assert time.monotonic() < end_s


def test_a_session_ends_if_its_server_was_expelled(three, monkeypatch):
    three[0].execute("SELECT pg_advisory_lock(1)")
    monkeypatch.setattr(ClientDriver, "process", None)
    assert [outcome(each, "SELECT 1") for each in three[:2]] == ["08006", [(1,)]]


def test_limits(three, monkeypatch):
    monkeypatch.setattr(named_locks, "NAMED_LOCKS_MAX", 3)
    assert outcome(three[0], "SELECT pg_try_advisory_xact_lock(n) FROM generate_series(1, 4) n") == "53200"
    assert outcome(three[2], "SELECT pg_try_advisory_lock(n) FROM generate_series(1, 3) n") == [(True,)] * 3


def test_a_lock_is_tried_or_released_after_a_request_that_need_not_wait(three):
    both = "SELECT pg_try_advisory_lock(n), pg_advisory_lock(n + 10) FROM generate_series(1, 2) n"
    assert outcome(three[0], both) == [(True, "")] * 2
    assert (
        outcome(three[2], "SELECT pg_try_advisory_lock(n) FROM generate_series(11, 12) n") == [(False,)] * 2
    )
    assert outcome(three[2], "SELECT pg_advisory_lock(5), pg_advisory_unlock(5)") == [("", True)]
    assert outcome(three[1], "SELECT pg_try_advisory_lock(5)") == [(True,)]
    assert outcome(three[2], "SELECT pg_advisory_lock(5), pg_advisory_unlock(5)") == "0A000"
