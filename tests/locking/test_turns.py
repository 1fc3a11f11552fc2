"""The order in which the waits for a table's lock in the Config end."""

from crescando.locking.logged import TURN_S
from crescando.locking.messages import Granted, TableState, TableTurn, Watch
from crescando.schema import TableSchema
from crescando.testing.simulation.lock_protocol.cluster import ModelConfig
from tests.locking.bench import A, B, Bench, C, owner


def set_lock(bench, client):
    bench.config = ModelConfig({1: TableSchema("t", (), "", id=1, locked_by=client)}, bench.config.clients)
    return released(bench.flush())


def released(items):
    return [client for client, own in items.items() if any(isinstance(each, Granted) for each in own)]


def two_turns():
    bench = Bench.central()
    set_lock(bench, C)
    assert bench.send(B, Watch(1, owner(1), TableTurn(1), 0.0)) == {}
    assert bench.send(A, Watch(1, owner(1), TableTurn(1), 0.0)) == {}
    return bench


def test_the_clients_that_will_lock_a_table_go_one_at_a_time():
    bench = two_turns()
    assert [set_lock(bench, each) for each in (None, B, None)] == [[B], [], [A]]


def test_an_unused_turn_passes_to_the_next_client():
    bench = two_turns()
    assert set_lock(bench, None) == [B]
    assert released(bench.flush(TURN_S / 2)) == []
    assert released(bench.flush(TURN_S)) == [A]


def test_a_writer_goes_before_the_earlier_clients_that_will_lock_the_table():
    bench = two_turns()
    bench.send(C, Watch(1, owner(1), TableState.of(bench.config.table(1)), 0.0))
    assert set_lock(bench, None) == [C]
    assert released(bench.flush(2 * TURN_S)) == [B]


def test_all_waits_end_when_the_table_is_dropped():
    bench = two_turns()
    bench.config = ModelConfig({}, bench.config.clients)
    assert released(bench.flush()) + released(bench.flush(2 * TURN_S)) == [B, A]
