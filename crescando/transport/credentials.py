"""TLS contexts built from certificate files.

One file, as written by ``crescando certs``, contains a process's key, its certificate and the trusted
certificate authorities (CAs). Contexts are validated with a trial handshake before use. A changed file
takes effect without a restart; an unusable file leaves the current contexts in place.

Invariants:

- Connections use mutual TLS 1.3 without resumption, so every reconnect is verified again.
- A private key that other users can read is rejected.
- Key material never appears in a message.
"""

import os
import ssl
import stat
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from crescando.common.logs import get_logger
from crescando.errors import CredentialsError
from crescando.transport.causes import explain_tls_error
from crescando.transport.identity import Certificate, certificate_of
from crescando.transport.tls import TlsStream

logger = get_logger(__name__)

PROTOCOL_NAME = "crescando"
"""The ALPN identifier, which keeps a peer of another protocol from being accepted."""

REVOKED_FILE, DENIED_FILE = "revoked.pem", "denied.txt"
"""Default names of the revocation list and the deny-list, in the certificate's directory."""

_ROUND_TRIPS = 4
"""Upper bound on the round trips of a TLS handshake."""


@dataclass(frozen=True, slots=True)
class Tls:
    """The server and client TLS contexts, and the certificate that both present."""

    server: ssl.SSLContext
    client: ssl.SSLContext
    certificate: Certificate


class Credentials(Protocol):
    """The source of a transport's TLS contexts and deny-list."""

    @property
    def tls(self) -> Tls:
        """The TLS contexts for new connections."""
        ...

    def refresh(self) -> bool:
        """Reload the credentials; return True if they changed."""
        ...

    def denial_of(self, certificate: Certificate) -> str:
        """Return the reason a verified certificate is denied, or an empty string if it is allowed."""
        ...


class FileCredentials(Credentials):
    """Credentials read from files and reloaded when the files change.

    Parameters
    ----------
    path : path
        PEM file with the private key, its certificate and the trusted CA certificates.
    authorities : path, optional
        Trusted CA certificates, if they are not in ``path``.
    revoked : path, optional
        Certificate revocation lists (PEM), one per CA. Defaults to ``revoked.pem`` in the directory
        of ``path``, whenever that file exists.
    denied : path, optional
        Deny-list with one hexadecimal serial number or ``role/node`` per line; ``#`` starts a comment.
        Defaults to ``denied.txt`` in the directory of ``path``, whenever that file exists.

    Raises
    ------
    CredentialsError
        If a file is unusable.
    """

    def __init__(
        self,
        path: Path | str,
        *,
        authorities: Path | str | None = None,
        revoked: Path | str | None = None,
        denied: Path | str | None = None,
    ) -> None:
        self.path = Path(path)
        self._authorities = Path(authorities) if authorities is not None else None
        self._revoked = Path(revoked) if revoked is not None else None
        self._denied_path = Path(denied) if denied is not None else None
        self._last_error = ""
        self._stamps = self._stamp()
        self._tls = self._build()
        self._denied = self._read_denied()

    @property
    def tls(self) -> Tls:
        """The TLS contexts for new connections."""
        return self._tls

    @property
    def certificate(self) -> Certificate:
        """The certificate in use."""
        return self._tls.certificate

    @property
    def denied(self) -> frozenset[str]:
        """The entries of the deny-list."""
        return self._denied

    def denial_of(self, certificate: Certificate) -> str:
        """Return the reason a verified certificate is denied, or an empty string if it is allowed."""
        if certificate.serial.lstrip("0") in self._denied:
            return serial_denial(certificate.serial)
        for identity in certificate.identities:
            if f"{identity.role}/{identity.node}" in self._denied:
                return f"{identity.role}/{identity.node} is on the deny-list"
        return ""

    def deny(self, serials: Iterable[str]) -> None:
        """Append serial numbers to the deny-list, for the next `refresh`; raise `CredentialsError` if not."""
        path, known = self._denied_path or self.path.with_name(DENIED_FILE), self._read_denied()
        lines = [f"{serial}\n" for serial in serials if serial.lstrip("0") not in known]
        if not lines:
            return
        try:
            # One append, because the nodes of a host share the file. Its last line may lack the newline.
            with path.open("a", encoding="utf-8") as file:
                file.write("".join(["\n", *lines]))
                file.flush()
                os.fsync(file.fileno())
        except OSError as error:
            raise CredentialsError(
                str(path), f"the deny-list cannot be written: {_error_text(error)}"
            ) from error

    def refresh(self) -> bool:
        """Reload the files if they changed; return True if new credentials took effect.

        An unusable file is logged once, and the current credentials stay in use.
        """
        stamps = self._stamp()
        if stamps == self._stamps and not self._last_error:
            return False
        self._stamps = stamps
        try:
            tls, denied = self._build(), self._read_denied()
        except CredentialsError as error:
            if str(error) != self._last_error:
                self._last_error = str(error)
                logger.error("reload failed, certificate %s stays in use: %s", self.certificate.serial, error)
            return False
        self._tls, self._denied, self._last_error = tls, denied, ""
        logger.info("loaded certificate %s", self.certificate.serial)
        return True

    def _stamp(self) -> tuple[tuple[int, int, int] | None, ...]:
        """Return each file's modification time, inode and size, by which `refresh` detects a change."""
        lists = self._list_path(self._revoked, REVOKED_FILE), self._list_path(self._denied_path, DENIED_FILE)
        paths = self.path, self._authorities, *lists
        return tuple(_stamp_of(path) if path is not None else None for path in paths)

    def _list_path(self, configured: Path | None, name: str) -> Path | None:
        """Return the configured path of a list, or else its default path if that file exists."""
        default = self.path.with_name(name)
        return configured if configured is not None else default if default.exists() else None

    def _check_access(self) -> None:
        check_private(self.path)

    def _build(self) -> Tls:
        self._check_access()
        server, client = self._context(ssl.PROTOCOL_TLS_SERVER), self._context(ssl.PROTOCOL_TLS_CLIENT)
        certificate = _trial_handshake(server, client, self.path)
        if certificate.malformed or not certificate.identities:
            raise CredentialsError(
                str(self.path), f"the certificate names no process: {certificate.malformed or 'no name'}"
            )
        return Tls(server, client, certificate)

    def _context(self, protocol: int) -> ssl.SSLContext:
        context = ssl.SSLContext(protocol)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        # Certificates name processes, not hosts; `Certificate.fault_of` checks the names.
        context.check_hostname = False
        context.verify_mode = ssl.CERT_REQUIRED
        context.options |= ssl.OP_NO_TICKET
        if protocol == ssl.PROTOCOL_TLS_SERVER:
            context.num_tickets = 0
        context.set_alpn_protocols([PROTOCOL_NAME])
        try:
            context.load_cert_chain(self.path)
        except (ssl.SSLError, OSError) as error:
            raise CredentialsError(
                str(self.path),
                "the file must contain a private key, its certificate and the CA certificates: "
                f"{_error_text(error)}",
            ) from error
        trusted = self._authorities
        try:
            if trusted is not None:
                context.load_verify_locations(trusted)
            else:
                trusted = self.path
                if authorities := _ca_certificates(self.path.read_text("ascii")):
                    context.load_verify_locations(cadata=authorities)
        except (ssl.SSLError, OSError, ValueError) as error:
            raise CredentialsError(
                str(trusted), f"cannot read the CA certificates: {_error_text(error)}"
            ) from error
        revoked = self._list_path(self._revoked, REVOKED_FILE)
        if revoked is not None:
            try:
                context.load_verify_locations(revoked)
            except (ssl.SSLError, OSError) as error:
                raise CredentialsError(
                    str(revoked), f"cannot read the revocation list: {_error_text(error)}"
                ) from error
            context.verify_flags |= ssl.VerifyFlags.VERIFY_CRL_CHECK_LEAF
        check_context(context, str(trusted))
        return context

    def _read_denied(self) -> frozenset[str]:
        path = self._list_path(self._denied_path, DENIED_FILE)
        if path is None:
            return frozenset()
        try:
            lines = path.read_text("utf-8-sig").splitlines()
        except (OSError, ValueError) as error:
            raise CredentialsError(
                str(path), f"the deny-list cannot be read: {_error_text(error)}"
            ) from error
        entries = (line.partition("#")[0].strip() for line in lines)
        return frozenset(
            entry if "/" in entry else entry.replace(":", "").lower().lstrip("0")
            for entry in entries
            if entry
        )


def serial_denial(serial: str) -> str:
    """Return the reason with which a peer refuses a certificate on its deny-list."""
    return f"the certificate {serial} is on the deny-list"


def check_context(context: ssl.SSLContext, name: str = "TLS context") -> None:
    """Raise `CredentialsError` unless a context enforces mutual TLS 1.3; system settings can alter it."""
    is_server = context.protocol == ssl.PROTOCOL_TLS_SERVER
    requirements = {
        "the TLS context must allow only TLS 1.3": context.minimum_version == ssl.TLSVersion.TLSv1_3
        and context.maximum_version in (ssl.TLSVersion.TLSv1_3, ssl.TLSVersion.MAXIMUM_SUPPORTED),
        "the TLS context must require a peer certificate": context.verify_mode == ssl.CERT_REQUIRED,
        "the TLS context must not resume sessions": bool(context.options & ssl.OP_NO_TICKET)
        and (not is_server or context.num_tickets == 0),
        "the TLS context must trust at least one CA": context.cert_store_stats()["x509_ca"] > 0,
        # SSLKEYLOGFILE would expose the secrets of every connection.
        "the TLS context must not log keys": context.keylog_filename is None,
    }
    for requirement, is_met in requirements.items():
        if not is_met:
            raise CredentialsError(name, requirement)


def _trial_handshake(server: ssl.SSLContext, client: ssl.SSLContext, path: Path) -> Certificate:
    """Run an in-memory handshake, which finds faults that loading the files does not."""
    client_side, server_side = TlsStream(client, is_server=False), TlsStream(server, is_server=True)
    try:
        client_side.handshake()
        for _ in range(_ROUND_TRIPS):
            server_side.receive(client_side.outgoing())
            client_side.receive(server_side.outgoing())
        certificate = (
            certificate_of(client_side.ssl_object) if client_side.is_ready and server_side.is_ready else None
        )
    except ssl.SSLError as error:
        why = explain_tls_error(error, b"\x16").text.removeprefix("peer rejected: ")
        raise CredentialsError(str(path), f"peers would reject this file: {why}") from error
    if certificate is None or client_side.ssl_object.version() != "TLSv1.3":
        raise CredentialsError(
            str(path), "this system's OpenSSL cannot establish a TLS 1.3 connection with this certificate"
        )
    return certificate


def check_private(path: Path, *, is_any_owner: bool = False) -> None:
    """Raise `CredentialsError` if a key file is missing or accessible to other users.

    The group may read a read-only file (0440), which is how container platforms mount secrets. Execute bits,
    which Spark adds to shipped files, expose nothing.
    """
    try:
        status = os.stat(path)
    except OSError as error:
        raise CredentialsError(str(path), f"the file cannot be read: {_error_text(error)}") from error
    mode = stat.S_IMODE(status.st_mode)
    forbidden = stat.S_IWGRP | stat.S_IROTH | stat.S_IWOTH | (stat.S_IRGRP if mode & stat.S_IWUSR else 0)
    if mode & forbidden:
        raise CredentialsError(
            str(path),
            f"the private key is accessible to other users (mode {mode:04o}); run: chmod 600 {path} (or "
            "mount it with mode 0440)",
        )
    if not is_any_owner and status.st_uid not in (os.geteuid(), 0):
        raise CredentialsError(
            str(path),
            f"the file belongs to another user (UID {status.st_uid}); it must be owned by the current user "
            "or root",
        )


_BEGIN, _END = "-----BEGIN CERTIFICATE-----", "-----END CERTIFICATE-----"


def _ca_certificates(pem: str) -> str:
    """Return the CA certificates of a PEM file: all but the first, which is the process's own."""
    _, *others = pem.split(_BEGIN)[1:]
    return "\n".join(f"{_BEGIN}{other.partition(_END)[0]}{_END}\n" for other in others)


def _stamp_of(path: Path) -> tuple[int, int, int] | None:
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_mtime_ns, status.st_ino, status.st_size


def _error_text(error: Exception) -> str:
    """Return an error's message without OpenSSL's source location."""
    return getattr(error, "reason", None) or getattr(error, "strerror", None) or str(error)
