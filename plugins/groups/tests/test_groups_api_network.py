"""Members over mutual TLS on loopback."""

import asyncio
import contextlib
import json
import subprocess
import sys
import time
from urllib.parse import urlsplit

import pytest
from crescando_groups import Message, Settings, StoppedError, join
from crescando_groups.catalog import CATALOG
from crescando_groups.contract import GroupMulticast

import crescando
from crescando.certificates import Authority
from crescando.errors import CredentialsError, DeadlineError, SessionRefusedError, SpecError
from crescando.tools.cli.main import main
from crescando.transport import Endpoint, FileCredentials, NetworkContext, parse_address, tls_transport
from crescando.types import ProcessId

THREE, PAIR = {"g": ["a", "b", "c"]}, {"g": ["a", "b"]}
FREE, WAIT_S = "127.0.0.1:0", 30


class Direct(GroupMulticast):
    name, guarantees = "direct", frozenset({"integrity"})

    def __init__(self, context, size=1):
        super().__init__(context)
        self.channel = context.channel("data", Message, lambda peer, message: self.ready.append(message))

    def send(self, message):
        self.channel.send(self.context.topology.members_of(message.to), message)


class Other(Direct):
    name = "other"


@pytest.fixture(scope="module")
def certs(tmp_path_factory):
    folder = str(tmp_path_factory.mktemp("groups") / "certs")
    assert main(["certs", "init", "--dir", folder]) == 0
    assert main(["certs", "issue", "--dir", folder, *(f"member/{x}" for x in "abcde"), "storage/b"]) == 0
    return folder


@pytest.fixture
def start(certs):
    """Return a function that starts a member, which dials all that were started before it."""
    known = {}

    def start(me, groups=THREE, **choices):
        addresses = {x: known.get(x, FREE) for members in groups.values() for x in members}
        group = join(me, groups, addresses, **{"tls": certs, "protocol": Direct, **choices})
        stack.callback(group.close, 0)
        known[me] = group.address
        return group

    with contextlib.ExitStack() as stack:
        yield start


def until(condition):
    end_s = time.monotonic() + WAIT_S
    while not condition():
        assert time.monotonic() < end_s
        time.sleep(0.005)


def read(group, n):
    messages = []
    while len(messages) < n:
        delivery = group.poll(WAIT_S)
        assert delivery is not None, group.status()
        messages += [delivery] if isinstance(delivery, Message) else []
    return messages


def on_channel(group, peer, action):
    driver = group._driver
    driver.loop.call_soon_threadsafe(lambda: action(driver.wire._accepted[peer]))


def dial(tls, me, peer, address):
    """Connect with a bare transport; return the refusal, or None."""

    async def run():
        loop = asyncio.get_running_loop()
        outcome = loop.create_future()

        class Probe(Endpoint):
            def opened(self, channel):
                outcome.set_result(None)

            def refused(self, peer):
                outcome.set_result(transport.error_of(peer))

        codec = bytes, lambda *_: bytes
        context = NetworkContext(
            loop, codec, lambda _: parse_address(address), credentials=FileCredentials(tls)
        )
        with contextlib.closing(transport := tls_transport(context)):
            transport.attach(me, Probe())
            transport.connect(me, peer)
            result = await outcome
        await asyncio.sleep(0)
        return result

    return asyncio.run(run())


@pytest.mark.parametrize("name", CATALOG)
def test_every_protocol_delivers_over_tls(start, name):
    sites = {"eu": ["a", "b", "c"], "us": ["d"], "asia": ["e"]}
    settings = Settings(suspicion_s=WAIT_S)  # On a busy host, a view change could remove a late starter.
    members = [start(me, sites, protocol=name, settings=settings) for me in "abcde"]
    sent = [member.send(b"%d" % n) for n in range(3) for member in members]
    orders = [read(member, len(sent)) for member in members]
    assert all(set(order) == set(sent) for order in orders)
    if "total" in CATALOG[name].guarantees:
        assert all(order == orders[0] for order in orders)
    if "fifo" in CATALOG[name].guarantees:
        assert all([x.number for x in order if x.sender == "d"] == [1, 2, 3] for order in orders)


def test_broken_connections_lose_and_repeat_nothing(start):
    a, b = start("a", PAIR), start("b", PAIR)
    for batch in range(3):
        b.wait_connected()
        on_channel(b, "a", lambda channel: channel.close())
        sent = [a.send(b"%d" % batch * 10_000) for _ in range(50)]
        assert read(b, 50) == sent
        assert b.send(b"reconnected") == read(a, 51)[-1] == b.poll(WAIT_S)


def test_closing_transmits_what_was_sent(start):
    a, b = start("a", PAIR), start("b", PAIR)
    a.wait_connected()
    sent = [a.send(bytes(60_000)) for _ in range(100)]
    a.close(WAIT_S)
    assert read(b, 100) == sent


def test_a_restarted_member_stops_and_the_others_continue(start):
    a, b, c = map(start, "abc")
    for member in (a, b, c):
        member.wait_connected()
    c.close()
    with pytest.raises(StoppedError, match="a restarted member cannot rejoin"):
        start("c").poll(WAIT_S)
    assert a.send(b"x") == b.poll(WAIT_S)
    assert not a.status().peers["c"].is_connected


@pytest.mark.parametrize(
    ("choices", "message"),
    [
        ({"groups": {"g": ["a", "b"], "h": ["c"]}}, r"topology \{'g': \['a', 'b', 'c'\]\}, but member 'c'"),
        ({"protocol": Other}, "protocol 'direct', but member 'c' has 'other'"),
        ({"size": 2}, r"options \{'size': 1\}, but member 'c' has \{'size': 2\}"),
        ({"settings": Settings(window=7)}, "settings .*'window': 256.*, but .*'window': 7"),
    ],
)
def test_a_different_configuration_is_refused_until_it_is_corrected(start, choices, message):
    a, b = start("a"), start("b", size=1.0)
    sent = b.send(b"x")
    assert a.poll(WAIT_S) == sent == b.poll(WAIT_S)
    with start("c", **choices) as wrong:
        with pytest.raises(SessionRefusedError, match=message):
            wrong.poll(WAIT_S)
        with pytest.raises(SessionRefusedError, match="cannot connect to member 'c'"):
            a.wait_connected()
        assert a.send(b"y") == b.poll(WAIT_S)
    assert sent in read(start("c"), 2)


def test_a_member_outside_the_topology_is_refused(start):
    a = start("a", {"g": ["a"]})
    with pytest.raises(SessionRefusedError, match="use the same topology"):
        start("b", PAIR).wait_connected()
    assert a.send(b"x") == a.poll(WAIT_S)


def test_a_malformed_frame_expels_its_sender(start):
    a, b, c = map(start, "abc")
    c.wait_connected()
    on_channel(c, "a", lambda channel: channel.send(b"\xc1"))
    with pytest.raises(StoppedError, match="expelled by member 'a'"):
        c.poll(WAIT_S)
    peer = a.status().peers["c"]
    assert peer.is_down
    assert "malformed frame" in peer.error
    assert a.send(b"x") == b.poll(WAIT_S)


def test_an_absent_member_is_named(start):
    with pytest.raises(DeadlineError, match="'a' is not connected to 'b'"):
        start("a", PAIR).wait_connected(0.01)


def test_a_certificate_of_another_authority_is_refused(start, tmp_path):
    start("a", PAIR)
    with pytest.raises(SessionRefusedError, match="certificate"):
        start("b", PAIR, tls=Authority.create(tmp_path / "other").issue("member/b")).wait_connected()


def test_the_certificates_of_a_store_give_no_access_to_a_group(start, certs):
    a, target = start("a", PAIR), ProcessId("member", "a")
    for role, node in (("storage", "b"), ("client", "admin")):
        refusal = dial(f"{certs}/{role}-{node}.pem", ProcessId(role, node), target, a.address)
        assert f"a {role} is not allowed to send messages to a member" in refusal.reason
    with pytest.raises(CredentialsError, match="names storage/b, not member/b; run: crescando certs issue"):
        start("b", PAIR, tls=f"{certs}/storage-b.pem")
    assert dial(f"{certs}/member-b.pem", ProcessId("member", "b"), target, a.address) is None


def test_a_member_certificate_gives_no_access_to_a_store(certs):
    tls = f"{certs}/member-a.pem"
    with crescando.open() as store:
        address = store.serve(tls=certs)
        for role, node in (("router", "r1"), ("storage", "s1"), ("super", "u1"), ("node", "store")):
            refusal = dial(tls, ProcessId("member", "a"), ProcessId(role, node), urlsplit(address).netloc)
            assert f"a member is not allowed to send messages to a {role}" in refusal.reason
        with pytest.raises(CredentialsError, match="client"):
            crescando.connect(address, tls=tls)


def test_bad_addresses_are_reported(start, certs):
    with pytest.raises(SpecError, match="exactly the members a, b"):
        join("a", PAIR, {"a": FREE}, tls=certs, protocol=Direct)
    with pytest.raises(SpecError, match="the address of member 'b' must be host:port"):
        join("a", PAIR, {"a": FREE, "b": "nowhere"}, tls=certs, protocol=Direct)
    with pytest.raises(SpecError, match="no member 'z'"):
        join("z", PAIR, {"a": FREE, "b": FREE}, tls=certs, protocol=Direct)
    with pytest.raises(SpecError, match="member 'b' cannot listen on"):
        start("b", PAIR, listen=start("a", PAIR).address)


ECHO = """
import json, sys
from crescando_groups import join
me, addresses = sys.argv[1], json.loads(sys.argv[2])
with join(me, {"g": list(addresses)}, addresses, tls=sys.argv[3], order="total") as group:
    print(group.address, flush=True)
    while message := group.poll(60):
        if message.sender == "c":
            group.send(message.payload.upper())
"""


def test_members_in_separate_processes_survive_a_killed_leader(certs):
    addresses, children = dict.fromkeys("abc", FREE), {}
    with contextlib.ExitStack() as stack:
        for me in "ab":
            command = [sys.executable, "-c", ECHO, me, json.dumps(addresses), certs]
            children[me] = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
            stack.callback(children[me].kill)
            addresses[me] = children[me].stdout.readline().strip()
        c = stack.enter_context(join("c", THREE, addresses, tls=certs, order="total"))
        c.send(b"one")
        assert sorted((x.sender, x.payload) for x in read(c, 3)) == [
            ("a", b"ONE"),
            ("b", b"ONE"),
            ("c", b"one"),
        ]
        children["a"].kill()
        children["a"].wait()
        c.send(b"two")
        assert [(x.sender, x.payload) for x in read(c, 2)] == [("c", b"two"), ("b", b"TWO")]
        until(lambda: c.status().peers["a"].is_suspected)
