"""Check a transport plug-in: the channel rules, then listening, authentication and limits."""

import asyncio
import random
import tempfile
from collections.abc import Awaitable, Callable, Iterable
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec

from crescando.errors import PluginError, RemoteProtocolError, SessionRefusedError
from crescando.registry import Choice, Plugin, select
from crescando.testing.conformance.channels import CHANNEL_RULES, A, B, Bench, C, RecordingEndpoint, require
from crescando.testing.conformance.rules import ConformanceError
from crescando.transport.base import Decode, NetworkTransport
from crescando.transport.context import NetworkContext
from crescando.transport.credentials import FileCredentials, Tls
from crescando.transport.handshake import CLUSTER, SocketLimits
from crescando.transport.identity import Identity
from crescando.types import ProcessId

_STEP_S = 0.002
_STEP_ITERATIONS = 20
_LIMITS = SocketLimits(handshake_s=60.0, idle_s=600.0, redial_s=0.001, redial_s_max=0.001)
_UNDECODABLE = "undecodable"


def check_transport(
    transport: Choice, *, rules: Iterable[str] | None = None, timeout_s: float = 60.0
) -> None:
    """Check a transport with several instances in one event loop, on free ports of 127.0.0.1.

    Parameters
    ----------
    transport : str, callable or the result of `crescando.plugin`
    rules : iterable of str, optional
        The names of the rules to check; all by default.
    timeout_s : float
        The minimum wait before an expected callback counts as missing.

    Raises
    ------
    ConformanceError
        For the first violated rule.
    PluginError
        If the transport cannot be created.
    """
    plugin = select("transport", transport)
    names = list(RULES if rules is None else rules)
    if unknown := [name for name in names if name not in RULES]:
        raise ValueError(f"unknown transport rule {unknown[0]!r}; choose from: {', '.join(RULES)}")
    with tempfile.TemporaryDirectory() as folder:
        for name in names:
            try:
                with asyncio.Runner() as runner:
                    loop = runner.get_loop()
                    with closing(_Network(plugin, loop, Path(folder), timeout_s)) as network:
                        RULES[name](network)
            except PluginError:
                raise
            except Exception as error:
                text = str(error) if isinstance(error, AssertionError) else f"raised {error!r}"
                raise ConformanceError(name, text, str(plugin)) from error


class _Network(Bench):
    """One listening transport per process, each with its own certificate."""

    def __init__(
        self, plugin: Plugin, loop: asyncio.AbstractEventLoop, folder: Path, timeout_s: float
    ) -> None:
        super().__init__(
            lambda process: self.transports.get(process) or self.start(process),
            lambda: loop.run_until_complete(self._step()),
            round(timeout_s / _STEP_S),
        )
        self.transports: dict[ProcessId, NetworkTransport] = {}
        self.addresses: dict[ProcessId, tuple[str, int]] = {}
        self.denials: dict[ProcessId, str] = {}
        self._plugin = plugin
        self._loop = loop
        self._folder = folder

    def issue(self, *names: str, authority: str = "trusted") -> Path:
        from crescando.certificates import Authority

        folder = self._folder / authority
        issuer = Authority(folder) if folder.exists() else Authority.create(folder)
        path = folder / f"{'+'.join(names).replace('/', '-')}.pem"
        return path if path.exists() else issuer.issue(*names, path=path)

    def start(self, process: ProcessId, **changes: Any) -> NetworkTransport:
        """Create or replace a process's transport; `changes` are fields of its context."""
        if process in self.transports:
            self.transports[process].close()
        if "credentials" not in changes:
            changes["credentials"] = FileCredentials(self.issue(f"{process.role}/{process.node}"))
        codec = msgspec.msgpack.encode, self._decoder_for
        context = replace(NetworkContext(self._loop, codec, self.addresses.get, limits=_LIMITS), **changes)

        async def listen() -> None:
            self.transports[process] = self._plugin.call(context)
            self.addresses[process] = await self.transports[process].listen(("127.0.0.1", 0))

        self.run(listen())
        return self.transports[process]

    def run[T](self, awaitable: Awaitable[T]) -> T:
        return self._loop.run_until_complete(asyncio.wait_for(awaitable, 2 * _LIMITS.handshake_s))

    def expect_error(self, what: str, awaitable: Awaitable[object], kind: type[Exception]) -> None:
        try:
            self.run(awaitable)
        except kind:
            return
        raise AssertionError(f"{what} did not raise {kind.__name__}")

    def expect_refusal(self, what: str, of_a: dict[str, Any], of_b: dict[str, Any], naming: str = "") -> None:
        """Require a permanent refusal between `A` and `B`, whichever of them connects."""
        for source, target in ((A, B), (B, A)):
            self.start(A, **of_a)
            self.start(B, **of_b)
            self._refused(what, self.attach(source), self.attach(target))
            error = self.transports[source].error_of(target)
            require(f"the refusal of {what} is permanent", error and error.is_permanent, True)
            require(f"the reason ({error}) names {naming!r}", naming in str(error), True)

    def _refused(self, what: str, source: RecordingEndpoint, target: RecordingEndpoint) -> None:
        source.connect(target.me)
        self.expect("connect() has a result", lambda: bool(source.log), True)
        require(f"callbacks for {what}", source.log + target.log, [("refused", target.me)])

    def close(self) -> None:
        for transport in self.transports.values():
            transport.close()
        self.step()

    def _decoder_for(self, sender: ProcessId, receiver: ProcessId, denial: str) -> Decode:
        self.denials[sender] = denial
        return _decode

    async def _step(self) -> None:
        await asyncio.sleep(_STEP_S)
        for _ in range(_STEP_ITERATIONS):
            for transport in self.transports.values():
                transport.flush()
            await asyncio.sleep(0)


def _decode(data: bytes | memoryview) -> Any:
    message = msgspec.msgpack.decode(data)
    if message == _UNDECODABLE:
        raise RemoteProtocolError("malformed message")
    return message


class _Mislabelled(FileCredentials):
    """Claims to be the administrator `A` regardless of its certificate, so only the peer can detect it."""

    @property
    def tls(self) -> Tls:
        real = super().tls
        claimed = frozenset(Identity(CLUSTER, role, A.node) for role in (A.role, "admin"))
        return replace(real, certificate=replace(real.certificate, identities=claimed))


def _listen(network: _Network) -> None:
    a, b = network.pair()
    first, second, address = network.transports[A], network.transports[B], network.addresses[B]
    network.expect_error("listening at an address in use", first.listen(address), OSError)
    require("the processes at an address", tuple(network.run(first.ask(address))), (B,))
    require("the error of an open connection", first.error_of(B), None)
    second.close()
    network.expect("connections closed with the transport", lambda: a.peers("closed"), [B])
    require("callbacks after close()", b.log[1:], [])
    network.expect_error("asking a closed transport", first.ask(address), SessionRefusedError)


def _retry(network: _Network) -> None:
    a = network.attach(A)
    network.start(B)
    a.connect(B)
    network.expect("callbacks", lambda: a.log, [("refused", B)])
    error = network.transports[A].error_of(B)
    require("the refusal of a peer that is still starting is permanent", error and error.is_permanent, False)
    network.start(B)
    network.attach(B)
    a.connect(B)
    network.expect("connections to a peer's new address", lambda: a.peers("opened"), [B])


def _authentication(network: _Network) -> None:
    other = _Mislabelled(network.issue("client/c"))
    network.expect_refusal("another process's certificate", {"credentials": other}, {})
    asked = network.transports[B].ask(network.addresses[A])
    network.expect_error("asking a process with another's certificate", asked, SessionRefusedError)
    # A trusts both authorities, so the decision is B's.
    path, trusted = network.issue("client/a", authority="unknown"), network.issue("client/b")
    both = path.with_name("both.pem")
    both.write_bytes(path.read_bytes() + trusted.read_bytes())
    network.expect_refusal(
        "an unknown authority", {"credentials": FileCredentials(path, authorities=both)}, {}
    )
    denied = path.with_name("deny-list")
    denied.write_text("client/a\n")
    network.expect_refusal(
        "a denied certificate", {}, {"credentials": FileCredentials(trusted, denied=denied)}
    )


def _administrator(network: _Network) -> None:
    network.start(A, credentials=_Mislabelled(network.issue("client/a")))
    network.start(C, credentials=FileCredentials(network.issue("client/c", "admin/c")))
    _, b = network.pair()
    network.attach(C).connect(B)
    network.expect("opened connections", lambda: b.peers("opened"), [A, C])
    require("clients that may administer", [each for each in (A, B, C) if not network.denials.get(each)], [C])


def _authorization(network: _Network) -> None:
    network.expect_refusal(
        "a peer without a decoder", {}, {"codec": (msgspec.msgpack.encode, lambda *_: None)}
    )


def _plugins(network: _Network) -> None:
    local = Plugin("routing", "example", "1", f'{{"long": "{"x" * 10_000}"}}')
    for field, value in (("name", "other"), ("version", "2"), ("options", "{}")):
        remote = msgspec.structs.replace(local, **{field: value})
        network.expect_refusal(
            f"a different {field}", {"plugins": (remote,)}, {"plugins": (local,)}, local.name
        )
    for plugins in ((), (Plugin("engine", "extra", "1"), local)):
        network.start(A, plugins=plugins)
        network.start(B, plugins=(local,))
        network.pair()


def _malformed_message(network: _Network) -> None:
    a, b = network.pair()
    for message in (1, _UNDECODABLE, 2):
        a.channel.send(message)
    network.expect("callbacks", lambda: b.log[1:], [("received", A, 1), ("closed", A)])


def _message_size(network: _Network) -> None:
    large = random.Random(0).randbytes(1 << 20)
    network.start(B, limits=replace(_LIMITS, client_bytes_max=len(large) + 1024))
    a, b = network.pair()
    a.channel.send(large)
    network.expect("a large message arrives intact", lambda: b.messages() == [large], True)
    a.channel.send(2 * large)
    network.expect("callbacks above the size limit", lambda: [entry[0] for entry in b.log[2:]], ["closed"])


def _embedded(network: _Network) -> None:
    try:
        network.transports[B] = network.start(A, credentials=None)
    except PluginError:
        return  # The contract allows a transport to require certificates.
    network.addresses[B] = network.addresses[A]
    CHANNEL_RULES["fifo"](network)
    require("denials inside an embedded store", network.denials, {A: "", B: ""})


RULES: dict[str, Callable[[_Network], None]] = {
    **CHANNEL_RULES,
    "listen": _listen,
    "retry": _retry,
    "authentication": _authentication,
    "administrator": _administrator,
    "authorization": _authorization,
    "plug-ins": _plugins,
    "malformed message": _malformed_message,
    "message size": _message_size,
    "embedded": _embedded,
}
