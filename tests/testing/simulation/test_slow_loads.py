"""A client uploads a chunk to three replicas across one slow link, in virtual time."""

import random
from itertools import count
from types import SimpleNamespace

import pytest

from crescando.composition.runtime.pump import Pump
from crescando.compute.statement.shape import Kind, Shape
from crescando.errors import RefusedError
from crescando.process import Output
from crescando.roles.client.chunk_upload import ChunkUploader
from crescando.roles.client.tracking.records import TokenBatch
from crescando.roles.limits import ClientLimits
from crescando.roles.protocol.loads import ChunkAck
from crescando.roles.protocol.requests import Request, StagedChunk, load_digest
from crescando.transport.simulated import SimulatedNetwork, VirtualTime
from crescando.types import FULL_RING, LoadId, ProcessId

CLIENT = ProcessId("client", "c")
REPLICAS = [ProcessId("storage", f"s{number}") for number in range(3)]
PAYLOAD = bytes(100_000)
LIMITS = ClientLimits(beside_s=10.0)
TRANSFER_S = 30


class Replica:
    def __init__(self, refusal):
        self.refusal = refusal

    def opened(self, channel): ...

    def closed(self, channel): ...

    def received(self, channel, message):
        channel.send(ChunkAck(message.digest, self.refusal))


class Upload:
    """A core that only uploads, and its network."""

    me = CLIENT

    def __init__(self, refusal=""):
        self.time, self.reachable, self.logged, self.failed = VirtualTime(), set(), [], []
        self.network = SimulatedNetwork(self.time, random.Random(1))
        self.link = self.network.throttle([CLIENT.node], len(REPLICAS) * len(PAYLOAD) / TRANSFER_S)
        config = SimpleNamespace(destset=lambda message: REPLICAS)
        cache = SimpleNamespace(config=config, refresh=lambda: None, poll=lambda *_: [], wake_at_s=None)
        self.uploader = ChunkUploader(CLIENT, LIMITS, cache, count(), self.failed)
        self.on_progress = self.uploader.on_progress
        for replica in REPLICAS:
            self.network.attach(replica, Replica(refusal))
        Pump(self, self.network, self.time).start()

    @property
    def n_copies(self):
        return pytest.approx(self.network.n_bytes / len(PAYLOAD), rel=0.01)

    def on_start(self, now_s):
        chunk = StagedChunk(LoadId(CLIENT, 1), 0, 0, 0, 1, load_digest(PAYLOAD), PAYLOAD)
        request = Request(Shape(Kind.UPDATE, 0, 1), (), (FULL_RING,), load=chunk)
        self.uploader.append(TokenBatch.of_one(1, request))

    def on_connected(self, peer, now_s):
        self.reachable.add(peer)

    def on_disconnected(self, peer, now_s):
        self.reachable.remove(peer)
        self.uploader.on_disconnected(peer)

    def on_message(self, peer, message, now_s):
        self.uploader.on_message(peer, message)

    def flush(self, now_s):
        self.logged += self.uploader.flush(now_s, None, self.reachable)
        return Output(connect=REPLICAS, send=self.uploader.take_to_send(), wake_at_s=self.uploader.wake_at_s)


def test_chunk_that_takes_longer_than_the_timeout_is_sent_once():
    upload = Upload()
    upload.time.run_until(TRANSFER_S - 1)
    assert not upload.logged
    upload.time.run_until(TRANSFER_S + 1)
    assert (len(upload.logged), upload.n_copies) == (1, 3)


def test_only_a_new_connection_repeats_a_chunk():
    upload = Upload()
    upload.time.run_until(15)
    upload.network.reset(CLIENT, REPLICAS[0])
    upload.time.run_until(2 * TRANSFER_S)
    assert (len(upload.logged), upload.n_copies) == (1, 4)


def test_one_silent_replica_is_bypassed():
    upload = Upload()
    upload.time.run_until(15)
    upload.network.stall(REPLICAS[0])
    upload.time.run_until(TRANSFER_S + LIMITS.beside_s + 1)
    assert (len(upload.logged), upload.failed, upload.n_copies) == (1, [], 3)


def test_hung_replicas_time_out_and_are_named():
    upload = Upload()
    upload.time.run_until(1)
    for replica in REPLICAS:
        upload.network.stall(replica)
    upload.time.run_until(TRANSFER_S + LIMITS.beside_s + 1)
    assert f"because {', '.join(map(str, REPLICAS))} did not" in str(upload.failed[0].error)
    assert upload.n_copies == 3


def test_repeated_refusals_are_not_progress():
    upload = Upload(refusal="full")
    upload.link.bytes_per_s *= 10
    upload.time.run_until(2 * LIMITS.beside_s)
    assert isinstance(upload.failed[0].error, RefusedError)
