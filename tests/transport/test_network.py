"""The transport plug-in contract: the built-in passes `check_transport`, and planted bugs do not."""

from dataclasses import replace

import pytest

from crescando.errors import PluginError, RemoteProtocolError
from crescando.registry import Plugin
from crescando.testing.conformance.rules import ConformanceError
from crescando.testing.conformance.transport import RULES, check_transport
from crescando.transport import NetworkContext, SocketLimits, StreamTransport, tls_transport
from crescando.transport.credentials import FileCredentials
from crescando.transport.handshake import PROTOCOL, Fingerprint, Hello, plugin_mismatch
from crescando.transport.identity import Certificate
from crescando.transport.link import SocketChannel
from tests.scale import quick_cases
from tests.transport.witness import A, B


@pytest.mark.parametrize("rule", RULES)
def test_tls_conforms(rule):
    check_transport("tls", rules=[rule])


def twice(original, *arguments):
    original(*arguments)
    original(*arguments)


def ignore(original, *arguments):
    return ""


def swallow(original, *arguments):
    try:
        return original(*arguments)
    except ValueError, RemoteProtocolError:
        return None


def notify_on_detach(original, self, process):
    for channel in self._channels.get(process, {}).values():
        channel.endpoint.closed(channel)
    original(self, process)


def close_all(original, self, channel):
    original(self, channel)
    for other in list(self._channels.get(channel.owner, {}).values()):
        other.close()


def permanence(is_permanent):
    return lambda original, self, pair, cause: original(self, pair, cause._replace(is_permanent=is_permanent))


def context_with(**changes):
    return lambda original, self, context: original(self, replace(context, **changes))


async def nobody(original, self, address):
    return ()


BUGS = [
    ("fifo", "messages", SocketChannel, "send", twice),
    ("fifo", "messages", SocketChannel, "send", lambda send, self, n: n == 150 or send(self, n)),
    ("fifo", "messages", SocketChannel, "send", lambda send, self, n: send(self, {7: 8, 8: 7}.get(n, n))),
    ("close", "on closing", SocketChannel, "close", ignore),
    ("absent peer", "refused", StreamTransport, "_notify_refused", twice),
    ("detach", "after detaching", StreamTransport, "detach", notify_on_detach),
    ("attach once", "twice", StreamTransport, "attach", swallow),
    ("independence", "other peer", StreamTransport, "_forget", close_all),
    ("listen", "processes at an address", StreamTransport, "ask", nobody),
    ("retry", "still starting", StreamTransport, "_refuse", permanence(True)),
    ("authentication", "another process's", Certificate, "fault_of", ignore),
    ("authentication", "denied", FileCredentials, "denial_of", ignore),
    ("administrator", "may administer", Certificate, "right_fault_of", ignore),
    ("authorization", "without a decoder", StreamTransport, "_decoder_of", lambda *_: bytes),
    ("plug-ins", "different name", StreamTransport, "__init__", context_with(plugins=())),
    ("plug-ins", "is permanent", StreamTransport, "_refuse", permanence(False)),
    ("malformed message", "closed", SocketChannel, "receive", swallow),
    ("message size", "limit", StreamTransport, "__init__", context_with(limits=SocketLimits(handshake_s=60))),
]


@quick_cases(every=5)
@pytest.mark.parametrize(("rule", "text", "owner", "method", "bug"), BUGS, ids=[bug[0] for bug in BUGS])
def test_a_planted_bug_is_found(monkeypatch, rule, text, owner, method, bug):
    original = getattr(owner, method)
    monkeypatch.setattr(owner, method, lambda *arguments: bug(original, *arguments))

    # The wait is counted in event-loop iterations, so a slow machine does not shorten it.
    with pytest.raises(ConformanceError, match=f"(?s)^{rule}: .*{text}.*transport plug-in 'tls'"):
        check_transport("tls", rules=[rule], timeout_s=0.4)


def test_a_peer_check_that_raises_refuses_the_peer(caplog):
    class Failing(StreamTransport):
        def check_peer(self, connected):
            raise KeyError("uid")

    with pytest.raises(ConformanceError, match=r"found \[\('refused'"):
        check_transport(Failing, rules=["embedded"], timeout_s=0.4)
    assert "Failing.check_peer() failed: KeyError('uid')" in caplog.text


def test_an_unknown_rule_is_reported():
    with pytest.raises(ValueError, match="unknown transport rule 'lifo'; choose from: fifo"):
        check_transport("tls", rules=["lifo"])


@pytest.mark.parametrize("factory", [tls_transport, StreamTransport])
def test_no_transport_is_created_without_authentication(factory):
    with pytest.raises(PluginError, match="a certificate"):
        factory(NetworkContext(None, (None, None), None))


@pytest.mark.parametrize(
    ("theirs", "reason"),
    [
        (Plugin("engine", "k\nv", "1"), f"'k\\nv', but {B} uses 'scan'"),
        (Plugin("engine", "scan", "2"), f"'scan' version '2', but {B} uses version '1'"),
        (Plugin("engine", "scan", "1", '{"a": 1}'), f"'scan' with different options than {B}"),
    ],
)
def test_a_mismatch_names_the_plugin_and_both_processes(theirs, reason):
    hello = Hello(PROTOCOL, "crescando", A, B, 1, (Fingerprint.of(theirs),))
    ours = (Fingerprint.of(Plugin("engine", "scan", "1")),)

    assert plugin_mismatch(hello, ours).startswith(f"{A} uses engine plug-in {reason}; ")
