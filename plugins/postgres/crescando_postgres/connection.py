"""One client connection: startup, authentication, framing and flow control."""

import asyncio
import hmac
import secrets
import select
import socket
import struct
from collections.abc import Awaitable, Iterator
from contextlib import suppress
from time import monotonic
from typing import TYPE_CHECKING, Any, Protocol, cast

from crescando.client.futures.waiting import TIMEOUT_S_MAX
from crescando.common.logs import get_logger
from crescando_postgres import auth, messages
from crescando_postgres.eager import EagerReader, more_input
from crescando_postgres.endpoint import Endpoint
from crescando_postgres.errors import PgError, from_exception
from crescando_postgres.limits import Limits
from crescando_postgres.output import CHUNK_BYTES, Output
from crescando_postgres.session import Session, Shared
from crescando_postgres.turns import Turns

if TYPE_CHECKING:
    import crescando

_log = get_logger(__name__)

READ_AHEAD_BYTES = 64 * 1024
"""Reading pauses at this much unprocessed input, unless the current message is larger."""

LOGIN_MESSAGE_BYTES = 10_000
"""The size limit before authentication, as for PostgreSQL's startup packet."""

LINGER_S = 1.0
"""How long a closing connection may take to send its last output or to run its last statements."""

GRACE_S = 5.0
"""How long a shutdown waits for the result of a change that has been sent."""

# A client with a long pipeline yields to the others once it has exceeded both of these.
_TURN_MESSAGES, _TURN_S = 8, 0.001

PAUSE_S_MAX = 300.0
"""How long a client may pause within a large message, unless the stall timeout is set."""

_CANCEL_REQUEST, _SSL_REQUEST, _GSS_REQUEST = 80877102, 80877103, 80877104
_VERSION_3_2 = 3 << 16 | 2
_HEADER = struct.Struct("!Bi")
_KINDS = frozenset(b"BCDEFHPQSXcdf")
_FLUSHING_KINDS = frozenset(b"QS")  # Their responses must not wait for the rest of a pipeline.
_TERMINATE = messages.message(b"X")
_EXECUTE_AND_SYNC = messages.message(b"E", bytes(5)) + messages.message(b"S")
_AFTER_BIND = _EXECUTE_AND_SYNC, messages.message(b"D", b"P\0") + _EXECUTE_AND_SYNC
"""The messages with which drivers run the unnamed portal, without and with a Describe."""
_AFTER_BIND_BYTES = tuple(map(len, _AFTER_BIND))
_HANGUP = getattr(select, "POLLRDHUP", 0)


class Host(Protocol):
    """What a connection uses of the server that accepted it."""

    store: crescando.Store[Any]
    endpoint: Endpoint
    logins: auth.Logins
    limits: Limits
    shared: Shared
    defaults: dict[str, str]
    buffered_bytes: int
    read_buffer: memoryview
    turns: Turns

    def add_pending(self, connection: Connection) -> None:
        """Register a new connection."""

    def admit(self, connection: Connection) -> int:
        """Count an authenticated connection against the limit, and return its process ID."""

    def remove(self, connection: Connection, process_id: int) -> None:
        """Forget a connection that has ended."""

    async def cancel(self, process_id: int, key: bytes) -> None:
        """Serve a CancelRequest."""


class Connection(asyncio.BufferedProtocol):
    """Buffers a client's input, and runs a task that passes each message to the client's session."""

    def __init__(self, server: Host) -> None:
        self._server = server
        self._limits = server.limits
        self._loop = asyncio.get_running_loop()
        self._input = bytearray()
        self._input_limit = READ_AHEAD_BYTES
        self._charged_bytes = 0
        self._reader = EagerReader()
        self._lost: asyncio.Future[None] = self._loop.create_future()
        self._is_paused = self._is_at_eof = self._is_ending = False
        self._farewell: PgError | None = None
        self._session: Session | None = None
        self._cancel_key = b""
        self._connected_at = self._progress_at = monotonic()
        self._progress = (0, 0)

    # Called by the event loop

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._output = Output(cast("asyncio.Transport", transport))
        self._peer = str((transport.get_extra_info("peername") or ("unknown",))[0])
        # asyncio does this only for a socket that was created with the protocol number of TCP.
        with suppress(OSError):  # The client may have disconnected.
            transport.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.task = self._loop.create_task(self._run())
        self.task.add_done_callback(self._release)
        self._server.add_pending(self)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._server.read_buffer

    def buffer_updated(self, nbytes: int) -> None:
        if self._is_ending:
            return
        self._input += self._server.read_buffer[:nbytes]
        if len(self._input) >= self._input_limit and not self._is_paused:
            if self._session is None:
                self.end(PgError("08P01", "too much data before authentication"))
            else:
                self._is_paused = True
                self._output.transport.pause_reading()
        if self._reader.is_waiting:
            if self._session is None:
                self._reader.resume()
            else:
                self._server.turns.received(self._reader)

    def eof_received(self) -> None:
        if self._is_at_eof:
            return
        if self._input and self._reader.is_waiting:  # Its turn must precede the end.
            self._reader.resume()
        self._is_at_eof = True
        if self._session is not None and self._input.endswith(_TERMINATE):
            # An orderly client may disconnect without waiting for its last statements.
            self._loop.call_later(LINGER_S, self.end)
        elif self._session is None and self._input:
            self._loop.call_soon(self.end)  # After the task has seen a CancelRequest.
        else:
            self.end()

    def connection_lost(self, exc: Exception | None) -> None:
        if not self._lost.done():
            self._lost.set_result(None)
        self._output.unblock()
        self.eof_received()

    def pause_writing(self) -> None:
        self._output.block()

    def resume_writing(self) -> None:
        self._progress_at = monotonic()
        self._output.unblock()

    # Called by the server

    def end(self, error: PgError | None = None) -> None:
        """Interrupt the current statement, report ``error`` if given, and close the connection."""
        if not self._is_ending:
            self._is_ending, self._farewell = True, error
            if self._session is not None:
                self._session.cancel()
            self.task.cancel()

    def terminate(self, error: PgError) -> None:
        """Like `end`, but first let a change that has been sent report its result, for up to `GRACE_S`."""
        if self._session is None or not self._session.may_have_changed:
            self.end(error)
        elif self._farewell is None and not self._is_ending:
            self._farewell = error
            self._session.terminate(error)
            self._loop.call_later(GRACE_S, self.end, error)

    def cancel(self, key: bytes) -> None:
        """Cancel the current statement if ``key`` is this connection's."""
        if hmac.compare_digest(key, self._cancel_key) and self._session is not None and not self._is_ending:
            self._session.cancel()

    def check(self, now: float) -> None:
        """Enforce the timeouts."""
        if self._is_ending or self._is_at_eof:
            return
        if self._session is None:
            if now - self._connected_at > self._limits.login_timeout_s:
                self.end(PgError("57014", "canceling authentication due to timeout"))
            return
        transport = self._output.transport
        if self._is_paused and not transport.is_closing() and self._has_hung_up():
            # Read up to the end of the stream, which is already in the kernel's buffer.
            self._input_limit = len(self._input) + self._limits.max_message_bytes
            self._resume_reading()
        is_in_message = self._charged_bytes and self._reader.is_waiting
        if is_in_message or (self._output.is_blocked and self._limits.stall_timeout_s):
            progress = transport.get_write_buffer_size(), self._charged_bytes
            if progress != self._progress:
                self._progress, self._progress_at = progress, now
            elif now - self._progress_at > (self._limits.stall_timeout_s or PAUSE_S_MAX):
                _log.warning("closing the stalled connection from %s", self._peer)
                self.end(PgError("08006", "terminating connection because the client has stalled"))
        else:
            self._progress_at = now

    def _has_hung_up(self) -> bool:
        """Whether the client has closed the socket, which the loop does not watch while reading is paused."""
        if not _HANGUP:
            return False
        poll = select.poll()
        poll.register(self._output.transport.get_extra_info("socket").fileno(), _HANGUP)
        return bool(poll.poll(0))

    # The task

    async def _run(self) -> None:
        ending = "abandoned"
        try:
            parameters = await self._reader.run(self._read_startup())
            if parameters is not None:
                login = await self._reader.run(self._authenticate(parameters["user"]))
                name = parameters["database"]
                parameters["database"], inherited = await self._server.shared.databases.resolve(
                    name, parameters["user"]
                )
                session = self._open_session(parameters, login)
                await session.start(
                    self._server.defaults
                    | inherited
                    | await self._server.shared.databases.enter(parameters["database"], self.terminate),
                    name,
                )
                session.register(self.terminate, self.cancel)
                await self._reader.run(self._serve(session))
                ending = "closed"
        except asyncio.CancelledError, EOFError:
            pass
        except Exception as error:  # noqa: BLE001 - from_exception logs what is unexpected
            self._farewell = from_exception(error)
        self._is_ending = True
        self._input.clear()
        self._charge(0)
        if self._farewell is not None and self._session is not None and self._session.may_have_changed:
            self._farewell = _with_unknown_outcome(self._farewell)
        if self._farewell is not None:
            self._output.write(messages.error_response(self._farewell, "FATAL"))
        self._output.flush()
        if self._session is not None:
            try:
                await self._session.close()
            except Exception:  # noqa: BLE001 - the connection must close in any case
                _log.exception("cannot close the session of %s", self._peer)
        if self._farewell is not None:
            ending = "killed" if self._farewell.sqlstate in ("57P01", "40003") else "fatal"
        self._server.shared.backends.remove(self._output.process_id, ending)
        self._output.transport.close()
        await self._server.shared.databases.leave(self.terminate)
        if not self._lost.done():
            await asyncio.wait([self._lost], timeout=LINGER_S)

    def _release(self, task: asyncio.Task[None]) -> None:
        # A callback, because a task that is cancelled before it starts runs none of its code.
        self._server.remove(self, self._output.process_id)
        self._session = self._farewell = None
        if not self._lost.done():
            self._output.transport.abort()

    async def _read_startup(self) -> dict[str, str] | None:
        """Negotiate encryption and the version. Return the parameters, or None after a CancelRequest."""
        negotiable = {_SSL_REQUEST, _GSS_REQUEST}
        while True:
            size = int.from_bytes(await self._read(4))
            if not 8 <= size <= LOGIN_MESSAGE_BYTES:
                raise PgError("08P01", "invalid length of startup packet")
            packet = await self._read(size - 4)
            code, body = int.from_bytes(packet[:4]), packet[4:]
            if code == _CANCEL_REQUEST:
                # Accepted without TLS too, because libpq before version 17 never encrypts it.
                # The client waits for the close, so that the request cannot reach its next statement.
                await self._server.cancel(int.from_bytes(body[:4]), body[4:])
                return None
            if code not in negotiable or body:
                return self._accept_startup(code, body)
            negotiable.remove(code)
            if code == _SSL_REQUEST and self._server.endpoint.tls is not None:
                negotiable.clear()
                await self._start_tls()
            else:
                self._output.write(b"N")

    async def _start_tls(self) -> None:
        output, context = self._output, self._server.endpoint.tls
        assert context is not None
        if self._input:
            # A man in the middle could have injected these bytes.
            raise PgError("08P01", "received unencrypted data after SSL request")
        output.write(b"S")
        output.flush()
        timeout_s = self._limits.login_timeout_s
        try:
            transport = await self._loop.start_tls(
                output.transport, self, context, server_side=True, ssl_handshake_timeout=timeout_s
            )
        except OSError:
            raise EOFError from None
        if transport is None:
            raise EOFError
        output.transport, output.is_tls = transport, True

    def _accept_startup(self, version: int, body: bytes) -> dict[str, str]:
        if version >> 16 != 3:
            raise PgError(
                "0A000",
                f"unsupported frontend protocol {version >> 16}.{version & 0xFFFF}",
                hint="Use version 3.0 or 3.2.",
            )
        if self._server.endpoint.requires_tls and not self._output.is_tls:
            raise PgError("28000", "this server requires TLS", hint="Connect with sslmode=verify-full.")
        parameters = messages.parse_startup(body)
        unknown = [name for name in parameters if name.startswith("_pq_.")]
        if unknown or version > _VERSION_3_2:
            self._output.write(messages.negotiate_protocol_version(min(version, _VERSION_3_2), unknown))
        for name in unknown:
            del parameters[name]
        if not parameters.get("user"):
            raise PgError("28000", "no user name specified in startup packet")
        if parameters.pop("replication", "off").lower() not in ("off", "false", "no", "0"):
            raise PgError("0A000", "replication connections are not supported")
        parameters["database"] = parameters.get("database") or parameters["user"]
        # The longer key is the only difference between versions 3.0 and 3.2.
        self._cancel_key = secrets.token_bytes(32 if version >= _VERSION_3_2 else 4)
        return parameters

    async def _authenticate(self, user: str) -> int:
        """Return the OID of the role whose password the client has, or 0 for a built-in login."""
        output = self._output
        # The certificate may have been reloaded since the handshake.
        binding = output.transport.get_extra_info("sslcontext").channel_binding if output.is_tls else None
        role = await self._server.shared.lease.role(user)
        stored = role.verifier if role else ""
        exchange = auth.Exchange(self._server.logins, user, binding, stored)
        output.write(messages.authentication_sasl(exchange.mechanisms))
        mechanism, client_first = messages.parse_sasl_initial_response(await self._read_password_message())
        output.write(messages.authentication_sasl_continue(exchange.challenge(mechanism, client_first)))
        client_final = await self._read_password_message()
        try:
            output.write(messages.authentication_sasl_final(exchange.verify(client_final)))
        except PgError:
            # An unknown user name may be a password that was typed in the wrong field.
            name = user if stored or user in (auth.USER, auth.READ_ONLY_USER) else "an unknown user"
            _log.warning("password authentication failed for %s from %s", name, self._peer)
            raise
        output.write(messages.AUTHENTICATION_OK)
        return role.oid if role else 0

    async def _read_password_message(self) -> bytes:
        kind, size = _HEADER.unpack(await self._read(5))
        if kind != messages.PASSWORD:
            raise PgError("08P01", f"expected SASL response, got message type {kind}")
        if not 4 <= size <= LOGIN_MESSAGE_BYTES:
            raise PgError("08P01", "invalid length of SASL response")
        return await self._read(size - 4)

    def _open_session(self, parameters: dict[str, str], login: int) -> Session:
        server, output = self._server, self._output
        if server.store.stop_reason:
            raise PgError("57P03", "the store has stopped", hint="See the server's log.")
        output.process_id = server.admit(self)
        output.write(messages.backend_key_data(output.process_id, self._cancel_key))
        is_read_only = parameters["user"] == auth.READ_ONLY_USER
        subsession = server.store.subsession(timeout_s=TIMEOUT_S_MAX, read_only=is_read_only, sequential=True)
        try:
            self._session = Session(
                subsession,
                output,
                parameters,
                login,
                is_read_only,
                server.shared,
                self._received,
                self._can_receive,
            )
        except BaseException:
            subsession.close()
            raise
        return self._session

    async def _serve(self, session: Session) -> None:
        """Pass messages to the session until the client sends Terminate."""
        buffer, output, max_size = self._input, self._output, self._limits.max_message_bytes
        n_handled, turn_ends_at = 0, 0.0
        while not self._is_ending and (self._farewell is None or session.may_have_changed):
            if (n_buffered := len(buffer)) < 5:
                await self._wait_for_input()
                n_handled, turn_ends_at = 0, monotonic() + _TURN_S
                continue
            kind, size = _HEADER.unpack_from(buffer)
            if kind not in _KINDS:
                raise PgError("08P01", f"invalid frontend message type {kind}")
            if not 4 <= size <= max_size:
                raise _bad_size(size, max_size)
            if kind == messages.TERMINATE:
                return
            if size > READ_AHEAD_BYTES:
                await session.handle(kind, await self._read_large_body(size))
                self._charge(0)
            elif size < n_buffered:
                body = bytes(buffer[5 : size + 1])
                del buffer[: size + 1]
                if kind == messages.BIND and buffer.startswith(_AFTER_BIND) and session.is_between_statements:
                    describes = buffer[0] == messages.DESCRIBE
                    del buffer[: _AFTER_BIND_BYTES[describes]]
                    await session.handle_statement(body, describes)
                    kind = messages.SYNC
                else:
                    await session.handle(kind, body)
                del body  # An idle connection must not keep it.
            else:
                await self._wait_for_input()
                continue
            if len(output.buffer) >= CHUNK_BYTES or output.is_blocked:
                await output.drain()
            elif buffer and kind in _FLUSHING_KINDS:
                output.flush()
            n_handled += 1
            if n_handled >= _TURN_MESSAGES and monotonic() > turn_ends_at:
                await asyncio.sleep(0)
                n_handled, turn_ends_at = 0, monotonic() + _TURN_S

    def _can_receive(self) -> bool:
        """Return whether further input can arrive before the session has consumed any."""
        return not (self._is_paused or self._is_at_eof)

    def _received(self) -> Iterator[tuple[int, bytes]]:
        """Yield the complete messages that the session has yet to handle, without consuming them."""
        buffer, start = self._input, 0
        while start + _HEADER.size <= len(buffer):
            kind, size = _HEADER.unpack_from(buffer, start)
            if size < 4 or (end := start + size + 1) > len(buffer):
                return
            yield kind, bytes(buffer[start + _HEADER.size : end])
            start = end

    async def _read_large_body(self, size: int) -> bytes:
        """Receive a message that counts against the server's limit, by the bytes that have arrived."""
        buffer = self._input
        self._input_limit = size + 1
        while True:
            self._charge(min(len(buffer), size))
            if self._server.buffered_bytes > self._limits.max_buffered_bytes:
                raise PgError(
                    "53200",
                    "out of memory for large messages",
                    hint="Retry later, or start the server with a higher --max-buffered-mib.",
                )
            if len(buffer) > size:
                break
            await self._wait_for_input()
        self._input_limit = READ_AHEAD_BYTES
        with memoryview(buffer) as view:
            body = bytes(view[5 : size + 1])
        del buffer[: size + 1]
        return body

    def _charge(self, n_bytes: int) -> None:
        self._server.buffered_bytes += n_bytes - self._charged_bytes
        self._charged_bytes = n_bytes

    async def _read(self, n_bytes: int) -> bytes:
        while len(self._input) < n_bytes:
            await self._wait_for_input()
        data = bytes(self._input[:n_bytes])
        del self._input[:n_bytes]
        return data

    def _wait_for_input(self) -> Awaitable[None]:
        if self._output.buffer:
            self._server.turns.reply(self._output)
        if self._is_at_eof:
            raise EOFError
        if self._is_paused:
            self._resume_reading()
        return more_input()

    def _resume_reading(self) -> None:
        self._is_paused = False
        if not self._output.transport.is_closing():
            self._output.transport.resume_reading()


def _with_unknown_outcome(farewell: PgError) -> PgError:
    """Replace an error that clients take for a rollback, because they may then repeat the request."""
    if not farewell.sqlstate.startswith(("57", "25P04")):
        return farewell
    return PgError("40003", farewell.message, detail="The request may or may not have taken effect.")


def _bad_size(size: int, max_size: int) -> PgError:
    if size < 4:
        return PgError("08P01", "invalid message length")
    hint = "Send less data in one message, or start the server with a higher --max-message-mib."
    return PgError("54000", f"message of {size} bytes exceeds the limit of {max_size} bytes", hint=hint)
