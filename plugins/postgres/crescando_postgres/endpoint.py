"""The address that the server listens on, and its TLS settings."""

import errno
import ipaddress
import os
import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NoReturn

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes

from crescando.errors import SpecError

DEFAULT_ADDRESS = "127.0.0.1:5432"
ALL_INTERFACES = "*"
BACKLOG = 1024


class TlsContext(ssl.SSLContext):
    """A context with the hash of its certificate, so that a reload replaces both at once."""

    channel_binding: bytes | None = None
    pem: bytes = b""
    """The certificate chain and the key, for the other processes of the server."""


class Endpoint:
    """An address to listen on. Any address other than loopback requires TLS.

    Parameters
    ----------
    address : str
        ``HOST:PORT``, with an IPv6 address in brackets. The host ``*`` means all IPv4 and IPv6 interfaces,
        and port 0 selects a free port.
    certificate, key : path, optional
        PEM files with the server's certificate chain and its unencrypted private key.
    require_tls : bool
        Whether to refuse unencrypted connections on a loopback address too.

    Raises
    ------
    SpecError
        If the address or the files are invalid, or TLS is required and there is no certificate.
    """

    def __init__(
        self,
        address: str = DEFAULT_ADDRESS,
        *,
        certificate: str | os.PathLike[str] | None = None,
        key: str | os.PathLike[str] | None = None,
        require_tls: bool = False,
    ) -> None:
        self.host, self.port = split_address(address)
        name = None if self.host == ALL_INTERFACES else self.host
        try:
            found = socket.getaddrinfo(name, self.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        except (OSError, UnicodeError) as error:
            raise SpecError(f"cannot resolve the host {self.host!r}: {error}") from None
        # These addresses are checked and bound, so a second lookup cannot change the outcome.
        self._addresses = list(dict.fromkeys((family, where) for family, _, _, _, where in found))
        is_loopback = all(ipaddress.ip_address(where[0]).is_loopback for _, where in self._addresses)
        self.requires_tls = require_tls or not is_loopback
        self.tls: TlsContext | None = None
        self.tls_files: tuple[Path, Path] | None = None
        self._sockets: list[socket.socket] = []
        if certificate is not None and key is not None:
            self.tls = _load_tls(Path(certificate), Path(key))
            # Links stay unresolved, since a renewal often redirects them.
            self.tls_files = Path(certificate).absolute(), Path(key).absolute()
        elif certificate is not None or key is not None:
            raise SpecError("TLS needs both a certificate and a key (--ssl-cert and --ssl-key)")
        elif self.requires_tls:
            reason = (
                "TLS is required"
                if is_loopback
                else f"{self.host} is not a loopback address and requires TLS"
            )
            raise SpecError(f"{reason}; give a certificate and a key (--ssl-cert and --ssl-key)")

    @property
    def address(self) -> str:
        """``HOST:PORT``; after `bind`, with the selected port."""
        return join_address(self.host, self.port)

    @property
    def client_host(self) -> str:
        """The host to which a client on this machine connects."""
        return "localhost" if self.host == ALL_INTERFACES else self.host

    @property
    def channel_binding(self) -> bytes | None:
        """The hash of the current certificate."""
        return None if self.tls is None else self.tls.channel_binding

    def read_tls(self) -> TlsContext | None:
        """Return a new value for ``tls`` from the files; raise `SpecError` if they are invalid."""
        return None if self.tls_files is None else _load_tls(*self.tls_files)

    def bind(self) -> list[socket.socket]:
        """Return the listening sockets, which the first call opens."""
        if self._sockets:
            return self._sockets
        for family, where in self._addresses:
            try:
                listener = socket.create_server(
                    (where[0], self.port, *where[2:]), family=family, backlog=BACKLOG
                )
            except OSError as error:
                failure = error.errno or errno.EINVAL
                # A name such as localhost may resolve to an IPv6 address on a host without IPv6.
                if failure not in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
                    self.close()
                    break
            else:
                self._sockets.append(listener)
                self.port = listener.getsockname()[1]
        if not self._sockets:
            raise SpecError(
                f"cannot listen on {self.address}: {os.strerror(failure)}; choose another with --listen"
            )
        return self._sockets

    def close(self) -> None:
        """Close the listening sockets."""
        while self._sockets:
            self._sockets.pop().close()


def join_address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def split_address(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    is_bracketed = host.startswith("[") and host.endswith("]")
    host = host[1:-1] if is_bracketed else host
    is_port = port.isascii() and port.isdigit() and len(port) <= 5 and int(port) <= 65535
    if not host or not is_port or (":" in host and not is_bracketed):
        raise SpecError(
            f"the address must have the form HOST:PORT, such as {DEFAULT_ADDRESS}, not {address!r}"
        )
    return host, int(port)


def tls_from_pem(pem: bytes) -> TlsContext:
    """Return the context for a `TlsContext.pem`. The key is never written to a disk."""
    with _pipe_with(pem) as certificate, _pipe_with(pem) as key:
        context = _new_context()
        context.load_cert_chain(certificate, key)
    context.channel_binding, context.pem = _end_point_hash(x509.load_pem_x509_certificate(pem)), pem
    return context


@contextmanager
def _pipe_with(data: bytes) -> Iterator[str]:
    """Yield a path from which some data can be read once, because `ssl` reads keys only from paths."""

    def write() -> None:
        with suppress(BrokenPipeError), open(sink, "wb") as file:
            file.write(data)

    source, sink = os.pipe()
    with open(source, "rb"):
        threading.Thread(target=write, daemon=True).start()  # A long chain exceeds the pipe's buffer.
        yield f"/dev/fd/{source}"


def _new_context() -> TlsContext:
    context = TlsContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_TICKET
    context.num_tickets = 0  # PostgreSQL clients do not resume sessions.
    context.set_alpn_protocols(["postgresql"])
    return context


def _load_tls(certificate: Path, key: Path) -> TlsContext:
    def refuse_passphrase() -> NoReturn:
        raise SpecError(f"the TLS key {key} is encrypted; give a key without a passphrase")

    context = _new_context()
    try:
        key_pem, chain_pem = key.read_bytes(), certificate.read_bytes()
        leaf = x509.load_pem_x509_certificate(chain_pem)
        context.load_cert_chain(certificate, key, refuse_passphrase)
    except ssl.SSLError, ValueError:
        raise SpecError(f"{certificate} and {key} must be a PEM certificate and its private key") from None
    except OSError as error:
        raise SpecError(f"cannot read {error.filename}: {error.strerror}") from None
    context.channel_binding = _end_point_hash(leaf)
    context.pem = chain_pem if key_pem == chain_pem else chain_pem + b"\n" + key_pem
    return context


def _end_point_hash(certificate: x509.Certificate) -> bytes | None:
    """Return RFC 5929's tls-server-end-point value, which is undefined for signatures such as Ed25519."""
    try:
        algorithm = certificate.signature_hash_algorithm
    except UnsupportedAlgorithm:
        return None
    if algorithm is None:
        return None
    return certificate.fingerprint(hashes.SHA256() if algorithm.name in ("md5", "sha1") else algorithm)
