"""Which queries the pool admits, makes wait, and refuses."""

import pytest

from crescando.client.memory import host_memory
from crescando.client.memory import pool as memory_pool
from crescando.client.memory.pool import MARGIN_BYTES_MIN, SENDING_S, SETTLING_S, MemoryPool
from crescando.engine.memory import NoRoomError
from crescando.errors import ConfigError, QueryMemoryError

MIB = 1 << 20


class Host:
    """A process in which queries can reserve 400 MiB."""

    def __init__(self):
        self.free_bytes, self.now_s = 400 * MIB + MARGIN_BYTES_MIN, 0.0
        self.pool = MemoryPool(lambda: host_memory.Room(1 << 30, self.free_bytes), lambda: self.now_s)

    def granted(self, mib):
        reservation = self.pool.reservation()
        reservation.grow(mib * MIB)
        return reservation

    def denied(self, mib, reservation=None):
        reservation = reservation or self.pool.reservation()
        with pytest.raises(NoRoomError):
            reservation.grow(mib * MIB)
        return reservation

    def admits(self, reservation, after_s=0.1):
        self.now_s += after_s
        return reservation.try_again()


@pytest.fixture
def host():
    return Host()


def test_large_queries_wait_in_order_and_small_ones_pass(host):
    running = host.granted(300)
    first, second = host.denied(200), host.denied(20)
    small = host.granted(8)
    assert [host.admits(each) for each in (second, first)] == [False, False]
    assert host.pool.counters()["waiting_queries"] == 2

    running.release()
    assert [host.admits(each) for each in (second, first, second)] == [False, True, True]
    assert host.pool.reserved_bytes == 228 * MIB
    del small
    assert host.pool.reserved_bytes == 220 * MIB


def test_only_the_oldest_queries_can_use_all_memory(host):
    held = [host.granted(20) for _ in range(memory_pool.LEADERS)]
    follower = host.granted(90)
    host.denied(110, follower)
    held[0].grow(300 * MIB)

    held[1].release()
    held[0].release()
    assert host.admits(follower)


def test_a_query_that_expects_to_be_large_waits_before_it_works(host):
    held = [host.granted(20) for _ in range(memory_pool.LEADERS)]
    waiting = host.pool.reservation()
    with pytest.raises(NoRoomError):
        waiting.grow(10 * MIB, expected_bytes=4_000 * MIB)
    assert not host.admits(waiting)

    held[0].release()
    assert host.admits(waiting)
    assert host.pool.reserved_bytes == 30 * MIB


def test_a_query_that_has_lost_its_work_runs_alone(host):
    older, younger = host.granted(100), host.granted(250)
    host.denied(200, older)
    assert not host.admits(older)

    younger.release()
    assert host.admits(older)
    host.denied(20)
    older.grow(400 * MIB)


def test_a_query_that_cannot_fit_fails_alone_and_names_the_setting(host):
    with pytest.raises(QueryMemoryError, match=r"401 MiB, and 400 MiB are free.*CRESCANDO_MEMORY") as raised:
        host.granted(401)

    assert raised.value.sqlstate == "53200"
    assert host.granted(400) is not None
    assert host.pool.counters()["memory_refusals"] == 1


def test_a_refusal_waits_until_no_memory_is_about_to_be_freed(host):
    running = host.granted(50)
    huge = host.denied(500)
    running.release()
    assert not host.admits(huge, SETTLING_S / 2)
    with pytest.raises(QueryMemoryError):
        host.admits(huge, SETTLING_S)


def test_a_query_waits_briefly_for_results_that_are_being_sent(host):
    host.free_bytes -= 300 * MIB
    with host.pool.sending(300 * MIB):
        waiting = host.denied(200)
        assert not host.admits(waiting, SENDING_S / 2)
        with pytest.raises(QueryMemoryError):
            host.admits(waiting, SENDING_S)


def test_the_wait_depends_on_the_age_of_the_result_and_not_of_the_query(host):
    host.free_bytes -= 300 * MIB
    with host.pool.sending(300 * MIB):
        waiting = host.denied(200)
        assert not host.admits(waiting, SENDING_S * 0.9)
    with host.pool.sending(300 * MIB):
        assert not host.admits(waiting, SENDING_S * 0.9)
    host.free_bytes += 300 * MIB
    assert host.admits(waiting, 1)


def test_memory_that_nobody_has_reserved_counts(host):
    reservation = host.granted(100)
    host.free_bytes -= 350 * MIB
    with pytest.raises(QueryMemoryError):
        reservation.grow(200 * MIB)


def test_caches_are_cleared_before_a_refusal(host):
    class Cache:
        def clear(self):
            host.free_bytes += 100 * MIB

    host.pool.add_cache(cache := Cache())
    host.granted(400)
    assert host.free_bytes == 400 * MIB + MARGIN_BYTES_MIN
    host.now_s += 1
    host.granted(450)
    del cache


def test_a_query_that_cannot_wait_passes_the_queue(host):
    running, waiting = host.granted(300), host.denied(200)
    host.pool.reservation().grow(90 * MIB, may_wait=False)
    with pytest.raises(QueryMemoryError):
        host.pool.reservation().grow(110 * MIB, may_wait=False)

    assert (running.is_waiting, waiting.is_waiting) == (False, True)


@pytest.mark.parametrize(("size", "n_bytes"), [("512MiB", 512 * MIB), ("1.5 GB", 1_500_000_000)])
def test_the_setting_is_the_limit(monkeypatch, size, n_bytes):
    monkeypatch.setenv(host_memory.VARIABLE, size)
    assert host_memory.room().limit_bytes == n_bytes


def test_a_malformed_setting_is_reported(monkeypatch):
    monkeypatch.setenv(host_memory.VARIABLE, "much")
    with pytest.raises(ConfigError, match="CRESCANDO_MEMORY is 'much'"):
        host_memory.room()
