"""Long messages on a stream connection: pieces, overtaking, progress and the queue limit."""

import asyncio
import random
import socket
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from crescando.transport import tcp
from crescando.transport.connection import READING_FACTOR, READING_S, StreamConnection
from crescando.transport.framing import FrameKind
from crescando.transport.pieces import PIECE_BYTES
from tests.transport import socket_worlds
from tests.transport.test_sockets import pair

MB = 1 << 20
URGENT = SimpleNamespace(is_urgent=True)


class End(asyncio.Transport):
    """A connection with a virtual clock, whose written bytes wait until the test carries them."""

    def __init__(self, receive_max=64 * MB, queue_max=64 * MB):
        super().__init__()
        self.now_s, self.is_aborted = 0.0, False
        self.unsent, self.messages = bytearray(), []
        loop = SimpleNamespace(time=lambda: self.now_s, call_soon=lambda call, *arguments: call(*arguments))
        self.handler = Mock(acknowledge=lambda connection: connection.send(FrameKind.RECEIPT, b""))
        self.connection = StreamConnection(loop, self.handler, body_bytes_max=0, queue_bytes_max=queue_max)
        self.connection.connection_made(self)
        self.connection.establish(receive_max, 64 * MB, lambda body: self.messages.append(bytes(body)))
        self.progress = self.connection.on_progress = Mock()

    def write(self, data):
        self.unsent += data
        self.connection.pause_writing()

    def get_write_buffer_size(self):
        return len(self.unsent)

    def is_closing(self):
        return self.is_aborted

    def abort(self):
        self.is_aborted = True

    def send(self, body, message=None):
        self.connection.send_message(body, message)

    def carry(self, other, n_bytes=10_000):
        self.connection.write()
        data = bytes(self.unsent[:n_bytes])
        del self.unsent[:n_bytes]
        other.now_s += 0.1
        if data:
            other.connection.data_received(data)
        if not self.unsent:
            self.connection.resume_writing()


@pytest.mark.parametrize("seed", range(10))
def test_messages_of_any_size_arrive_in_order(seed):
    rng, a, b = random.Random(seed), End(), End()
    sizes = (0, 1, 5000, PIECE_BYTES - 16, PIECE_BYTES, PIECE_BYTES + 1, 2 * PIECE_BYTES, 200_000)
    sent = [rng.randbytes(rng.choice(sizes)) for _ in range(40)]
    for body in sent:
        a.send(body)
        for _ in range(rng.randrange(6)):
            a.carry(b, rng.choice((7, 3000, MB)))
    for _ in range(200):
        a.carry(b, MB)
    assert b.messages == sent


def test_control_frames_and_urgent_messages_wait_for_one_piece_only():
    a, b = End(), End()
    a.send(bytes(MB))
    a.carry(b)
    a.send(b"ordinary")
    a.send(b"urgent", URGENT)
    a.connection.send(FrameKind.PING, b"")
    a.carry(b, PIECE_BYTES)
    assert b.messages == [b"urgent"]
    b.handler.framed.assert_called_once_with(b.connection, FrameKind.PING, b"")
    for _ in range(20):
        a.carry(b, MB)
    assert b.messages == [b"urgent", bytes(MB), b"ordinary"]


def test_progress_needs_a_long_message_and_a_peer_that_reads_it():
    a, b = End(), End()
    a.send(b"short")
    a.connection.send(FrameKind.PING, b"")
    a.carry(b)
    b.carry(a)
    a.send(bytes(MB))
    a.connection.write()
    for n_reads in range(20):
        assert a.progress.call_count == b.progress.call_count == n_reads
        a.carry(b)
        b.carry(a)


def test_size_limit_applies_to_the_sum_of_the_pieces():
    a, b = End(), End(receive_max=2 * PIECE_BYTES)
    a.send(bytes(2 * PIECE_BYTES + 1))
    for _ in range(3):
        a.carry(b, MB)
    assert not b.messages
    assert "exceeds the limit" in b.handler.broken.call_args.args[1]


@pytest.mark.parametrize(("silent_s", "factor"), [(0, READING_FACTOR), (READING_S, 1)])
def test_queue_limit_is_higher_while_the_peer_reads(silent_s, factor):
    a, b = End(queue_max=10 * MB), End()
    body = bytes(MB)
    a.send(body)
    a.carry(b)
    b.carry(a)
    a.now_s += silent_s
    for _ in range(10 * factor + 1):
        a.send(body)
    assert not a.is_aborted
    a.send(body)
    assert a.is_aborted


@pytest.mark.parametrize("make", [socket_worlds.unix, socket_worlds.tls, socket_worlds.uvloop_tls])
def test_sockets_report_progress_and_flush_their_backlog_on_close(make, monkeypatch):
    monkeypatch.setattr("crescando.transport.connection.LINGER_S", 600)
    world = make()
    a, b = pair(world)
    reports = set()
    a.channel.watch_progress(lambda: reports.add("sender"))
    b.channel.watch_progress(lambda: reports.add("receiver"))
    a.channel.send(bytes(MB))
    while not b.messages():
        world.settle()
    assert reports == {"sender", "receiver"}
    a.channel.send(bytes(20 * MB))
    a.channel.close()
    while not b.told("closed"):
        world.settle()
    assert list(map(len, b.messages())) == [MB, 20 * MB]
    world.close()


@pytest.mark.skipif(not hasattr(socket, "TCP_USER_TIMEOUT"), reason="needs Linux")
def test_kernel_without_a_backoff_limit_closes_an_interrupted_connection_early(monkeypatch):
    monkeypatch.setattr(tcp, "_TCP_RTO_MAX_MS", None)
    with socket.socket() as raw:
        tcp.configure(raw, 30.0)
        assert raw.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == 7500
