"""The channel rules of `check_transport`: one small scenario each, listed in `CHANNEL_RULES`."""

import random
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from crescando.transport.base import Channel, Endpoint, Transport
from crescando.types import ProcessId

A, B, C = (ProcessId("client", name) for name in "abc")

Reply = Callable[[Channel, Any], None]


class RecordingEndpoint(Endpoint):
    """An endpoint that attaches itself, logs every callback and passes messages to `reply`."""

    def __init__(self, transport: Transport, me: ProcessId, reply: Reply | None = None) -> None:
        self.transport = transport
        self.me = me
        self.log: list[tuple[Any, ...]] = []
        self.channels: list[Channel] = []
        self._reply = reply
        transport.attach(me, self)

    def opened(self, channel: Channel) -> None:
        self.log.append(("opened", channel.peer))
        self.channels.append(channel)

    def received(self, channel: Channel, message: Any) -> None:
        self.log.append(("received", channel.peer, message))
        if self._reply is not None:
            self._reply(channel, message)

    def closed(self, channel: Channel) -> None:
        self.log.append(("closed", channel.peer))

    def refused(self, peer: ProcessId) -> None:
        self.log.append(("refused", peer))

    def connect(self, peer: ProcessId) -> None:
        """Request a connection."""
        self.transport.connect(self.me, peer)

    @property
    def channel(self) -> Channel:
        """The newest channel."""
        return self.channels[-1]

    def messages(self) -> list[Any]:
        """Return the received messages."""
        return [entry[2] for entry in self.log if entry[0] == "received"]

    def peers(self, callback: str) -> list[ProcessId]:
        """Return the peer of every call of one callback."""
        return [entry[1] for entry in self.log if entry[0] == callback]


@dataclass
class Bench:
    """The transports under test. `step` lets them run briefly; a wait fails after `steps_max` steps."""

    transport_of: Callable[[ProcessId], Transport]
    step: Callable[[], None]
    steps_max: int

    def attach(self, process: ProcessId, reply: Reply | None = None) -> RecordingEndpoint:
        """Attach a new recorder."""
        return RecordingEndpoint(self.transport_of(process), process, reply)

    def pair(self, reply: Reply | None = None) -> tuple[RecordingEndpoint, RecordingEndpoint]:
        """Return `A` and `B`, connected."""
        a, b = self.attach(A), self.attach(B, reply)
        a.connect(B)
        self.expect("callbacks on connecting", lambda: a.log + b.log, [("opened", B), ("opened", A)])
        return a, b

    def expect(self, what: str, observe: Callable[[], object], expected: object) -> None:
        """Wait for a value that lasts for one more step, which exposes surplus callbacks."""
        for _ in range(self.steps_max):
            was_expected = observe() == expected
            self.step()
            if was_expected and observe() == expected:
                return
        require(what, observe(), expected)


def require(what: str, found: object, expected: object) -> None:
    """Raise `AssertionError` unless two values are equal."""
    if found != expected:
        raise AssertionError(f"{what}: expected {expected!r:.300}, found {found!r:.300}")


def _fifo(bench: Bench) -> None:
    a, b = bench.pair()
    for n in range(200):
        a.channel.send(n)
        b.channel.send(-n)
        if n % 17 == 0:
            bench.step()
    bench.expect("messages", b.messages, list(range(200)))
    bench.expect("messages", a.messages, [-n for n in range(200)])


def _reply(bench: Bench) -> None:
    a, _ = bench.pair(lambda channel, message: channel.send(message + 1))
    a.channel.send(41)
    bench.expect("messages sent from a callback", a.messages, [42])


def _close(bench: Bench) -> None:
    a, b = bench.pair()
    a.channel.close()
    a.channel.close()
    closed = [("closed", B), ("closed", A)]
    bench.expect("callbacks on closing", lambda: a.log[1:] + b.log[1:], closed)
    for end in (a, b):
        end.channel.send("late")
        end.channel.close()
    bench.expect("callbacks after closing", lambda: a.log[1:] + b.log[1:], closed)


def _simultaneous_close(bench: Bench) -> None:
    a, b = bench.pair()
    for end in (a, b):
        end.channel.send("bye")
        end.channel.close()
    bench.expect("closed connections", lambda: a.peers("closed") + b.peers("closed"), [B, A])


def _reconnect(bench: Bench) -> None:
    arrived: list[tuple[Channel, Any]] = []
    a, b = bench.pair(lambda channel, message: arrived.append((channel, message)))
    a.channel.send("old")
    a.channel.close()
    a.connect(B)
    bench.expect("opened connections", lambda: (len(a.channels), len(b.channels)), (2, 2))
    a.channel.send("new")
    bench.expect("the new channel's messages", lambda: [m for on, m in arrived if on is b.channel], ["new"])
    bench.expect("closed connections", lambda: b.peers("closed"), [A])
    require("a message after closed()", ("received", A, "old") in b.log[b.log.index(("closed", A)) :], False)


def _absent_peer(bench: Bench) -> None:
    a = bench.attach(A)
    a.connect(B)
    bench.expect("callbacks", lambda: a.log, [("refused", B)])


def _one_connection(bench: Bench) -> None:
    a, b = bench.attach(A), bench.attach(B)
    for when in ("simultaneous", "repeated"):
        a.connect(B)
        b.connect(A)
        bench.expect(f"{when} connects", lambda: a.peers("opened") + b.peers("opened"), [B, A])


def _detach(bench: Bench) -> None:
    a, b = bench.pair()
    a.transport.detach(A)
    bench.expect("closed connections", lambda: b.peers("closed"), [A])
    b.channel.send("late")
    b.connect(A)
    a.connect(B)
    bench.expect("refused connections", lambda: b.peers("refused"), [A])
    require("callbacks after detaching", a.log[1:], [])
    a.transport.detach(A)
    again = bench.attach(A)
    again.connect(B)
    bench.expect("connections after attaching again", lambda: again.peers("opened"), [B])
    again.channel.send("x")
    bench.expect("messages", b.messages, ["x"])


def _attach_once(bench: Bench) -> None:
    bench.attach(A)
    try:
        bench.attach(A)
    except ValueError:
        return
    raise AssertionError("attaching a process twice did not raise ValueError")


def _independence(bench: Bench) -> None:
    a, b = bench.pair()
    c = bench.attach(C)
    a.connect(C)
    bench.expect("opened connections", lambda: a.peers("opened"), [B, C])
    a.channels[0].close()
    a.channels[1].send("x")
    bench.expect("closed connections", lambda: b.peers("closed"), [A])
    bench.expect("callbacks of the other peer", lambda: c.log, [("opened", A), ("received", A, "x")])


def churn(bench: Bench, seed: int = 0) -> None:
    """Send, close and connect at random: messages stay in order, and every connection ends once."""
    rng = random.Random(seed)
    a, b = bench.attach(A), bench.attach(B)
    for n in range(200):
        match rng.choices(("send", "step", "close", "connect"), (60, 20, 5, 15))[0]:
            case "send" if a.channels:
                a.channel.send(n)
            case "step":
                bench.step()
            case "close" if a.channels:
                (rng.choice((a, b)) if b.channels else a).channel.close()
            case "connect":
                a.connect(B)
    bench.expect("connections opened at one end only", lambda: len(a.channels) - len(b.channels), 0)
    bench.expect(
        "surplus open connections",
        lambda: {len(end.channels) - len(end.peers("closed")) for end in (a, b)} - {0, 1},
        set(),
    )
    require("messages", b.messages(), sorted(set(b.messages())))
    for end in (a, b):
        first = next((entry[0] for entry in end.log if entry[0] != "refused"), "opened")
        require("the first callback", first, "opened")


CHANNEL_RULES: dict[str, Callable[[Bench], None]] = {
    "fifo": _fifo,
    "reply": _reply,
    "close": _close,
    "simultaneous close": _simultaneous_close,
    "reconnect": _reconnect,
    "absent peer": _absent_peer,
    "one connection": _one_connection,
    "detach": _detach,
    "attach once": _attach_once,
    "independence": _independence,
    "churn": churn,
}
