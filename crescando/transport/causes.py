"""Translate socket and TLS errors into messages that state the problem and its fix.

The socket transport calls this; messages are looked up by OpenSSL's error code or the peer's first bytes. TLS
reports little to the refused side, and late: a TLS 1.3 client learns of a refusal only on its first read.
"""

import errno
import os
import ssl
from typing import NamedTuple

MAGIC_BYTES = b"CRDO"
"""The first bytes of every frame."""


class CloseReason(NamedTuple):
    """Why a connection failed or closed. `is_permanent`: retrying cannot help until the setup changes."""

    text: str
    is_permanent: bool = False
    is_plugin_mismatch: bool = False


REFUSED = "refused by the peer"
"""Precedes the reason with which a peer has refused the handshake."""

PEER_CLOSED = CloseReason("the peer closed the connection")

CLOSED_IN_HANDSHAKE = CloseReason(
    "the peer closed the connection during the TLS handshake; if this persists, check that its port uses TLS"
)

DISCONNECTS = frozenset(
    {
        PEER_CLOSED,
        CLOSED_IN_HANDSHAKE,
        CloseReason(os.strerror(errno.ECONNRESET)),
        CloseReason(os.strerror(errno.EPIPE)),
    }
)
"""Ordinary disconnects. These include resets, which closing a socket with unread data causes."""

_VERIFY_ERRORS = {
    2: "its certificate was not issued by a trusted CA",
    3: "there is no revocation list for its issuer; provide one, or disable revocation checking",
    9: "its certificate is not valid yet; compare the clocks of the two hosts",
    10: "its certificate has expired; renew it with `crescando certs rotate`",
    11: "the revocation list is not valid yet; compare the clocks of the two hosts",
    12: "the revocation list has expired; fetch a new one",
    18: "its certificate is self-signed, not issued by a trusted CA",
    19: "its certificate was not issued by a trusted CA",
    20: "its certificate was not issued by a trusted CA",
    21: "its certificate was not issued by a trusted CA",
    23: "its certificate is revoked",
    24: "its certificate's issuer is not a CA",
    26: "its certificate may not be used for this side of a connection",
    79: "its certificate's issuer is not a CA",
}
"""By OpenSSL verification error code (``X509_V_ERR_…``)."""

_ALERTS = {
    "CERTIFICATE_REQUIRED": "the peer requires a certificate and this process presented none",
    "CERTIFICATE_EXPIRED": "the peer reports this process's certificate as expired; renew it with "
    "`crescando certs rotate`, and compare the clocks of the two hosts",
    "CERTIFICATE_REVOKED": "the peer reports that this process's certificate is revoked; issue a new one",
    "CERTIFICATE_UNKNOWN": "the peer does not accept this process's certificate",
    "UNSUPPORTED_CERTIFICATE": "this process's certificate may not be used for this side of a connection",
    "BAD_CERTIFICATE": "the peer reports this process's certificate as invalid; compare the clocks of the "
    "two hosts, and run `crescando certs check`",
    "UNKNOWN_CA": "the peer does not trust the CA that issued this process's certificate",
    "PROTOCOL_VERSION": "the peer does not support TLS 1.3",
    "HANDSHAKE_FAILURE": "the peer has no cipher suite in common with this process",
    "DECRYPT_ERROR": "this process's key does not match its certificate",
    "NO_APPLICATION_PROTOCOL": "the peer does not use the crescando protocol",
}
"""By the part of OpenSSL's reason string that follows ``ALERT_``."""

_FOREIGN_PROTOCOLS = {
    b"\x16\x03": "received TLS on a plaintext port; configure certificates on both sides",
    b"\x15\x03": "connected to a TLS port without TLS; configure certificates on both sides",
    b"GET ": "received HTTP instead of the crescando protocol",
    b"POST": "received HTTP instead of the crescando protocol",
    b"PUT ": "received HTTP instead of the crescando protocol",
    b"HEAD": "received HTTP instead of the crescando protocol",
    b"OPTI": "received HTTP instead of the crescando protocol",
    b"PRI ": "received HTTP/2 instead of the crescando protocol",
    b"SSH-": "received SSH instead of the crescando protocol",
    MAGIC_BYTES: "only one side uses TLS; configure certificates on both sides",
}
"""By the first bytes of a stream that uses the wrong protocol."""


def error_message(error: Exception) -> str:
    """Return the operating system's message for an error, without the errno or Python's additions."""
    if isinstance(error, OSError) and error.errno is not None:
        # Name resolution errors have negative codes, which `os.strerror` does not know.
        return os.strerror(error.errno) if error.errno > 0 else error.strerror or str(error)
    return str(error)


def guess_protocol(first: bytes) -> str:
    """Describe the protocol that a stream's first bytes indicate; empty if it is unknown."""
    for prefix, text in _FOREIGN_PROTOCOLS.items():
        if first.startswith(prefix):
            return text
    return ""


def explain_tls_error(error: ssl.SSLError, first: bytes) -> CloseReason:
    """Explain a TLS error. `first` holds the first bytes received from the peer."""
    if isinstance(error, ssl.SSLCertVerificationError):
        text = _VERIFY_ERRORS.get(error.verify_code, f"its certificate is not valid: {error.verify_message}")
        return CloseReason(f"peer rejected: {text}", is_permanent=True)
    reason = error.reason or ""
    if reason == "PEER_DID_NOT_RETURN_A_CERTIFICATE":
        return CloseReason("peer rejected: it presented no certificate", is_permanent=True)
    if reason == "UNSUPPORTED_PROTOCOL":
        return CloseReason("peer rejected: it does not support TLS 1.3", is_permanent=True)
    _, is_alert, alert = reason.partition("ALERT_")
    if is_alert and alert in _ALERTS:
        return CloseReason(f"the peer refused this process: {_ALERTS[alert]}", is_permanent=True)
    if first[:1] not in (b"\x15", b"\x16"):
        # A TLS stream always starts with an alert or a handshake record.
        return CloseReason(guess_protocol(first) or "the peer does not use TLS; check the port", True)
    return CloseReason(f"TLS error: {reason or error}")
