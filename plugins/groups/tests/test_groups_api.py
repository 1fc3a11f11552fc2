"""The `Group` interface, with all members in this process."""

import asyncio
import threading
import time
import tracemalloc
from concurrent.futures import ThreadPoolExecutor

import pytest
from crescando_groups import BlockedError, Settings, StoppedError, local
from crescando_groups.contract import GroupMulticast, Message

from crescando.errors import ClosedError, SpecError

SITES = {"eu": ["a", "b"], "us": ["c"]}
WAIT_S = 30


class Direct(GroupMulticast):
    name, guarantees = "direct", frozenset({"integrity"})

    def __init__(self, context, poison=None):
        super().__init__(context)
        self.poison = poison
        self.channel = context.channel("data", Message, self.receive)

    def receive(self, peer, message):
        if message.payload == self.poison:
            raise ZeroDivisionError
        self.ready.append(message)

    def send(self, message):
        self.channel.send(self.context.topology.members_of(message.to), message)


class Annotating(Direct):
    def annotate(self, number, obsoletes):
        return f"{number}:{obsoletes}".encode()


def until(condition):
    end_s = time.monotonic() + WAIT_S
    while not condition():
        assert time.monotonic() < end_s
        time.sleep(0.005)


def test_a_message_reaches_its_destinations_only():
    n_threads = threading.active_count()
    with local(SITES, protocol=Direct) as members:
        assert list(members) == ["a", "b", "c"]
        first, second = members["a"].send(b"1", to="us"), members["a"].send(bytearray(b"2"))
        assert [members["c"].poll(WAIT_S), members["c"].poll(WAIT_S)] == [first, second]
        assert members["b"].poll(WAIT_S) == Message("a", 2, ("eu", "us"), b"2")
        assert members["b"].poll() is None
        status = members["c"].status()
        assert (status.protocol, status.n_sent, status.n_delivered) == ("direct", 0, 2)
        assert status.peers["a"].is_connected
    assert threading.active_count() <= n_threads


def test_concurrent_senders_and_readers_lose_nothing():
    with (
        local({"g": ["a", "b"]}, protocol=Direct, settings=Settings(window=8)) as members,
        ThreadPoolExecutor(6) as pool,
    ):
        readers = [
            pool.submit(lambda g=g: [g.poll(WAIT_S).number for _ in range(400)]) for g in members.values()
        ]
        for sender in [pool.submit(lambda: [members["a"].send(b"x") for _ in range(100)]) for _ in range(4)]:
            sender.result()
        assert [reader.result() for reader in readers] == [list(range(1, 401))] * 2


def test_a_member_that_never_reads_blocks_the_sender_in_bounded_memory():
    with local(SITES, protocol=Direct, settings=Settings(window=8, suspicion_s=WAIT_S)) as members:
        tracemalloc.start()
        try:
            errors = []
            for number in range(500):
                try:
                    members["a"].send(b"%50000d" % number, to="us", timeout_s=0)
                except BlockedError as error:
                    errors.append(str(error))
            peak = tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
        assert peak < 5_000_000
        assert errors == ["member 'a' timed out waiting to send: member 'c' has not read 8 messages"] * 492
        assert "'c' has not read" in members["a"].status().blocked
        members["a"].send(b"other groups are unaffected", to="eu", timeout_s=0)
        assert [int(members["c"].poll(WAIT_S).payload) for _ in range(8)] == list(range(8))
        assert members["a"].send(b"again", to="us").number == 10


def test_async_calls_wait_and_survive_cancellation():
    async def main(a, c):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(c), 0.01)
        assert await c.poll_async(0.01) is None
        for _ in range(2):
            await a.send_async(b"x", to="us")
        with pytest.raises(BlockedError, match="has not read 2"):
            await a.send_async(b"x", to="us", timeout_s=0.01)
        sending = asyncio.gather(*(a.send_async(b"x", to="us") for _ in range(8)))
        numbers = []
        async for message in c:
            numbers.append(message.number)
            if len(numbers) == 10:
                c.close(0)
        await sending
        return numbers

    with local(SITES, protocol=Direct, settings=Settings(window=2, suspicion_s=WAIT_S)) as members:
        assert asyncio.run(asyncio.wait_for(main(members["a"], members["c"]), WAIT_S)) == list(range(1, 11))


def test_closing_ends_iteration_and_the_others_continue():
    settings = Settings(heartbeat_s=0.02, suspicion_s=0.1, window=2)
    with ThreadPoolExecutor(1) as pool, local(SITES, protocol=Direct, settings=settings) as members:
        reader = pool.submit(list, members["c"])
        members["c"].close()
        assert reader.result(WAIT_S) == []
        with pytest.raises(ClosedError, match="'c' is closed"):
            members["c"].send(b"x")
        for _ in range(5):
            members["a"].send(b"x", to="us")
        peer = members["a"].status().peers["c"]
        assert (peer.is_connected, peer.is_suspected, peer.is_down) == (False, True, False)
        members["a"].declare_down("c")
        assert peer.backlog_bytes > members["a"].status().peers["c"].backlog_bytes == 0


def test_an_expelled_member_raises_its_reason():
    with local(SITES, protocol=Direct) as members:
        members["a"].declare_down("c")
        for use in (lambda c: c.poll(WAIT_S), list, lambda c: c.send(b"x"), lambda c: c.declare_down("a")):
            with pytest.raises(StoppedError, match="'c' has stopped: it was expelled by member 'a'"):
                use(members["c"])


def test_a_failing_protocol_stops_only_its_member():
    with local(SITES, protocol=Direct, poison=b"!") as members:
        members["a"].send(b"!", to="us")
        with pytest.raises(StoppedError, match="ZeroDivisionError"):
            members["c"].poll(WAIT_S)
        until(lambda: not members["a"].status().peers["c"].is_connected)
        assert members["a"].send(b"x") == members["b"].poll(WAIT_S)


def test_obsoletes_is_encoded_by_the_protocol():
    with local(SITES, protocol=Annotating) as members:
        members["a"].send(b"x")
        members["a"].send(b"x", obsoletes=0)
        assert [members["c"].poll(WAIT_S).annotation for _ in range(2)] == [b"", b"2:0"]
        assert members["c"].call(lambda protocol: len(protocol.ready)) == 0


@pytest.mark.parametrize(
    ("use", "message"),
    [
        (lambda a: a.send(b"x", to="asia"), "no group 'asia'; use one of eu, us"),
        (lambda a: a.send(b"x", timeout_s="1"), "non-negative number"),
        (lambda a: a.send("x"), "must be bytes, not str"),
        (lambda a: a.send(bytes(70_000)), "above the limit"),
        (lambda a: a.send(b"x", obsoletes=1), "does not purge"),
        (lambda a: a.declare_down("a"), "not a peer of member 'a'; use one of b, c"),
    ],
)
def test_bad_arguments_send_nothing(use, message):
    with local(SITES, protocol=Direct) as members:
        with pytest.raises(SpecError, match=message):
            use(members["a"])
        assert members["a"].send(b"x").number == 1
