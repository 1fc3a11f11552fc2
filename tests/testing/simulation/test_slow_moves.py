"""Moves and repairs over a slow link finish, send their rows once, and leave room for clients."""

import pytest

from crescando.compute.statement.partition import ring_positions
from crescando.engine.base import TransferChunk
from crescando.engine.scan.engine import ScanEngine
from crescando.roles.limits import StorageLimits
from crescando.roles.protocol.requests import WriteOutcome
from crescando.roles.storage.bulk import send_window
from crescando.routing.rubberband import Replace
from crescando.spec import ClusterSpec
from crescando.testing.simulation.elastic import ElasticCluster
from crescando.types import FULL_RING, ProcessId
from tests.testing.simulation.test_lost_outcomes import Story

pytestmark = pytest.mark.simulation

SPEC = ClusterSpec(routers=3, storages=2, supers=3, replication=2, storage=StorageLimits(copy_patience_s=1.0))
OLD, KEPT, NEW = (ProcessId("storage", f"s{n}", 1) for n in (1, 2, 3))
N_ROWS = 240_000
N_BYTES = 7 * N_ROWS
MBIT = 125_000


class PlainCluster(ElasticCluster):
    """Its engines send chunks of the real size, and are not sampled."""

    def make_engine(self, me):
        return ScanEngine()


class SlowMove(Story):
    """A standby behind a slow link takes the place of a replica."""

    def __init__(self, bytes_per_s, *, is_repair=False):
        self.world = world = PlainCluster(1, engine=ScanEngine, spec=SPEC, n_standbys=1, codec=True)
        self.script = world.add_client("c1")
        self.client, self.me = self.script.core, self.script.core.me
        self.run(2.0)
        # The rows bypass the log, so that only the transfer carries them.
        schema, keys = world.workload.schema, list(range(N_ROWS, 2 * N_ROWS))
        columns = world.workload._put("insert", keys, keys, 1).parameters
        rows = TransferChunk(schema.id, schema.version, ring_positions(schema, columns[0]), columns)
        self.write()
        for each in (OLD, KEPT):
            world.nodes[each].engine.import_chunk(rows)
        self.steady_s = max(self.write() for _ in range(5))
        self.link = world.network.throttle([NEW.node], bytes_per_s)
        if is_repair:
            world.nodes[OLD].crash()
        else:
            world.begin(self.script, world.newest(), Replace(OLD, NEW))
        while not world.newest().changes:
            assert world.time.now_s() < 60
            self.run(0.02)

    def write(self):
        """Return the latency of one write, which every replica must confirm."""
        token, began_s = self.script.next_token, self.world.time.now_s()
        self.script.next_token += 1
        self.client.request(token, self.add(token))
        self.world.nodes[self.me].pump.schedule_turn()
        while self.outcome(token) is None:
            assert self.world.time.now_s() < began_s + 60
            self.run(0.005)
        assert isinstance(self.outcome(token), WriteOutcome)
        return self.world.time.now_s() - began_s

    def finish(self):
        """Return the duration of the change, and the most that it added to the latency of a write."""
        world, began_s, latencies = self.world, self.world.time.now_s(), []
        while world.newest().changes:
            assert world.time.now_s() < began_s + 60
            latencies.append(self.write())
            self.run(0.1)
        assert set(world.newest().ring.processes) == {KEPT, NEW}
        table = world.workload.schema.id
        assert len({world.nodes[each].engine.digest(table, FULL_RING) for each in (KEPT, NEW)}) == 1
        return world.time.now_s() - began_s, max(latencies) - self.steady_s


@pytest.mark.parametrize("is_repair", [False, True])
@pytest.mark.parametrize("rate", [10 * MBIT, MBIT])
def test_a_transfer_uses_a_slow_link_without_filling_it(rate, is_repair):
    move = SlowMove(rate, is_repair=is_repair)
    took_s, delay_s = move.finish()
    print(f"{took_s=:.2f}, {delay_s=:.3f}, {move.link.n_bytes / N_BYTES=:.3f}")
    assert N_BYTES < move.link.n_bytes < 1.2 * N_BYTES
    assert took_s < 1 + 1.2 * N_BYTES / rate
    assert delay_s < 0.15


def test_a_new_connection_resumes_at_the_chunk_whose_fragments_were_lost():
    move = SlowMove(10 * MBIT)
    move.run(0.4)
    move.world.network.faults.cut |= {(OLD, NEW), (KEPT, NEW)}
    move.run(0.1)
    move.heal()
    assert 0 < move.link.n_bytes < N_BYTES / 2
    move.finish()


def queue_delays(rate_at, trip_s, end_s):
    """Send through a first-in, first-out link; yield each message's time, size and time in the queue."""
    window, acknowledgements, now_s, busy_s, number = send_window.SendWindow(), [], 0.0, 0.0, 0
    window.on_acknowledged((0, 0), now_s)
    while now_s < end_s:
        while window.room_bytes >= (size := window.message_bytes):
            number, busy_s = number + 1, max(busy_s, now_s) + size / rate_at(now_s)
            window.on_sent((number, 0), size, now_s)
            acknowledgements.append(((number, 0), busy_s + trip_s))
            yield now_s, size, busy_s - now_s
        reached, now_s = acknowledgements.pop(0)
        window.on_acknowledged(reached, now_s)


@pytest.mark.parametrize("trip_s", [0.001, 0.02, 0.2])
@pytest.mark.parametrize("rate", [MBIT, 10 * MBIT, 100 * MBIT])
def test_the_window_keeps_a_link_busy_and_its_queue_short(rate, trip_s):
    _, sizes, delays = zip(*queue_delays(lambda _: rate, trip_s, 120), strict=True)
    assert sum(sizes) > 0.7 * 120 * rate
    assert max(delays) < 0.1 + trip_s / 2


def test_the_window_follows_a_link_that_slows_down():
    sent = queue_delays(lambda now_s: 100 * MBIT if now_s < 5 else MBIT, 0.001, 40)
    assert max(delay_s for now_s, _, delay_s in sent if now_s > 20) < 0.1
