"""Which claims the pool grants, and which query its backstop revokes."""

import pytest

from crescando.client.memory import pool as memory_pool
from crescando.client.memory.backstop import REVOKING_S
from crescando.client.memory.pool import MARGIN_BYTES_MIN
from crescando.engine.memory import NoRoomError
from crescando.errors import QueryMemoryError
from tests.client.memory.test_pool import MIB, Host


@pytest.fixture
def host():
    return Host()


def allocate(host, reservation, mib):
    """Claim some memory and fill it, slowly enough for the measurement to show it."""
    reservation.claim(mib * MIB)
    host.free_bytes -= mib * MIB
    host.now_s += mib * MIB / memory_pool.FILL_BYTES_PER_S


def test_a_query_is_refused_at_the_claim_that_does_not_fit(host):
    query = host.pool.reservation()
    for _ in range(50):
        allocate(host, query, 8)
    with pytest.raises(QueryMemoryError, match="needs 8 MiB more, and 0 MiB are free"):
        query.claim(8 * MIB)
    host.pool.reservation().claim(8 * MIB)  # A small query may use the margin.


def test_freed_memory_can_be_claimed_again(host):
    query = host.pool.reservation()
    for _ in range(50):
        allocate(host, query, 300)
        host.free_bytes += 300 * MIB
    assert host.pool.counters()["memory_refusals"] == 0


def test_a_claim_counts_before_its_memory_is_filled(host):
    first, second = host.pool.reservation(), host.pool.reservation()
    first.claim(300 * MIB)
    with pytest.raises(NoRoomError):
        second.claim(300 * MIB)


def test_a_denied_query_starts_again_alone(host):
    first, second = host.pool.reservation(), host.pool.reservation()
    allocate(host, second, 200)
    allocate(host, first, 80)
    with pytest.raises(NoRoomError):
        second.claim(200 * MIB)
    first.release()
    host.free_bytes += 280 * MIB
    assert host.admits(second)
    host.denied(20)


def test_memory_that_is_set_aside_is_left_to_small_claims(host):
    wide = host.granted(20)
    wide.set_aside(350 * MIB, lambda: None)
    host.pool.reservation().claim(30 * MIB)
    with pytest.raises(NoRoomError):
        host.pool.reservation().claim(100 * MIB)
    wide.claim(100 * MIB)


def test_the_backstop_revokes_the_largest_query_first(host):
    stopped, large, small = [], host.pool.reservation(), host.granted(10)
    write = host.pool.reservation(is_revocable=False)
    write.grow(300 * MIB)
    with large.watched(lambda: stopped.append("large")):
        large.grow(20 * MIB)
        host.pool.inspect()
        host.free_bytes = MARGIN_BYTES_MIN // 2
        host.pool.inspect()
        assert not stopped

        host.free_bytes = 0
        small._entry.growth_bytes = 0
        host.pool.inspect()
        host.pool.inspect()
        assert stopped == ["large"]
        with pytest.raises(QueryMemoryError, match="this was its largest query"):
            large.check()
        small.check()

        host.now_s += REVOKING_S
        host.pool.inspect()
        with pytest.raises(QueryMemoryError):
            small.claim(MIB)
        write.check()


def test_the_backstop_spares_small_queries_if_the_application_has_the_memory(host):
    query = host.granted(4)
    host.free_bytes = -100 * MIB
    host.pool.inspect()
    host.pool.inspect()
    query.check()


def test_the_memory_of_a_refused_query_is_returned_to_the_system(host, monkeypatch):
    with pytest.raises(QueryMemoryError):
        host.pool.reservation().claim(500 * MIB)
    trims = []
    monkeypatch.setattr(memory_pool.heap, "trim", lambda: trims.append(host.now_s))
    assert host.pool.inspect()
    host.now_s += 1
    assert (host.pool.inspect(), trims) == (False, [1])
