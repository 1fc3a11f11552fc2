"""TLS for one connection, over memory buffers and without I/O.

This replaces the event loop's TLS, which requests 256 KiB from OpenSSL on each read. That makes the C library
map and unmap memory every time, which costs more than all the work done here. This module allocates per
record.

After `handshake` or `receive`, the caller must send the result of `outgoing` before any other call.
"""

import contextlib
import ssl

RECORD_BYTES = 16384
"""The maximum payload of a TLS record."""

_ANY_NAME = "crescando"
"""A placeholder server name; the transport checks the names in the certificate itself."""


class TlsStream:
    """One side of a TLS connection.

    `is_ready` is set when the handshake is complete, and `is_eof` when the peer has sent close_notify.
    """

    def __init__(self, context: ssl.SSLContext, *, is_server: bool) -> None:
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.ssl_object = context.wrap_bio(
            self._incoming,
            self._outgoing,
            server_side=is_server,
            server_hostname=None if is_server else _ANY_NAME,
        )
        self.is_ready = False
        self.is_eof = False

    def handshake(self) -> None:
        """Advance the handshake. On `ssl.SSLError`, `outgoing` returns the alert for the peer."""
        try:
            self.ssl_object.do_handshake()
        except ssl.SSLWantReadError:
            return
        self.is_ready = True

    def receive(self, data: bytes) -> bytes:
        """Decrypt received bytes and return the available plaintext, or raise `ssl.SSLError`."""
        self._incoming.write(data)
        if not self.is_ready:
            self.handshake()
            if not self.is_ready:
                return b""
        read, incoming = self.ssl_object.read, self._incoming
        records = []
        try:
            while incoming.pending:
                record = read(RECORD_BYTES)
                if not record:
                    self.is_eof = True
                    break
                records.append(record)
        except ssl.SSLWantReadError:
            # An incomplete record, or one without application data.
            pass
        return records[0] if len(records) == 1 else b"".join(records)

    def encrypt(self, data: bytes | memoryview) -> bytes:
        write = self.ssl_object.write
        n_written = write(data)
        if n_written < len(data):
            # OpenSSL may encrypt only one record per call.
            rest = memoryview(data)
            while n_written < len(data):
                n_written += write(rest[n_written:])
        return self._outgoing.read()

    def outgoing(self) -> bytes:
        """Return the pending handshake records and alerts, if any."""
        return self._outgoing.read() if self._outgoing.pending else b""

    def close_notify(self) -> bytes:
        """Return the close_notify alert to send."""
        if self.is_ready:
            # Do not wait for the peer's close_notify.
            with contextlib.suppress(ssl.SSLError):
                self.ssl_object.unwrap()
        return self.outgoing()
