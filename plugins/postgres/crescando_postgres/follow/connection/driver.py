"""Connections to the source, through psycopg's wrapper of libpq. Every wait for a result can be stopped."""

import re
import selectors
import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from time import monotonic
from typing import Any, NamedTuple, Self

import psycopg
from psycopg import pq
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from crescando.errors import SpecError
from crescando_postgres.follow.problems import (
    FollowError,
    LockedError,
    SourceError,
    StoppedError,
    TransientError,
)

VERSION_MIN = 14

_POLL_S, _IDLE_S = 0.1, 0.02
_LOCK_RETRIES = 10

SILENCE_S = 15.0
"""After this long without an answer, a second connection checks whether the source is still working on it."""

_DEFAULTS = {
    "fallback_application_name": "crescando",
    "connect_timeout": "10",
    "keepalives_idle": "15",
    "keepalives_interval": "5",
    "keepalives_count": "3",
    "tcp_user_timeout": "60000",
}
# The formats are those that the conversion reads. Without row_security = off, a policy would hide rows from
# the copy but not from the stream. The keepalives free the lock of a follower whose host has vanished.
# Implicit locks have no NOWAIT. The shortest lock_timeout replaces it, since a statement that waits for one
# lock while it holds another can make a transaction of the source the victim of a deadlock.
_SETTINGS = """
    SET DateStyle = 'ISO, MDY'; SET TimeZone = 'UTC'; SET IntervalStyle = postgres; SET bytea_output = hex;
    SET extra_float_digits = 3; SET search_path = ''; SET standard_conforming_strings = on; SET jit = off;
    SET row_security = off; SET statement_timeout = 0; SET lock_timeout = '1ms'; SET idle_session_timeout = 0;
    SET idle_in_transaction_session_timeout = 0; SET default_transaction_isolation = 'read committed';
    SET tcp_keepalives_idle = 15; SET tcp_keepalives_interval = 5; SET tcp_keepalives_count = 3;
    SELECT set_config(name, '0', false) FROM pg_settings WHERE name = 'transaction_timeout'
"""
_LOGIN_FIXES = {
    "password": "check the user, and the password in --source-password-file or CRESCANDO_SOURCE_PASSWORD",
    "walsender|WAL sender": "run ALTER ROLE ... REPLICATION for the user on the source",
    "max_wal_senders": "raise max_wal_senders on the source and restart it",
    "pg_hba": "allow the user and this host in the source's pg_hba.conf",
    "does not exist": "check the URL",
}
_TRANSIENT = ("08", "40", "55006", "57")


_CLOSED_MAX = 16
_START = "extract(epoch FROM backend_start)"

Secret = str | Callable[[], str | None] | None
"""A password, or a function that returns it for each new connection."""


class Backend(NamedTuple):
    """The source's process for a connection. Its start distinguishes it from a later one with that ID."""

    pid: int
    start: str

    @property
    def source(self) -> str:
        """The FROM clause for its row, as long as it exists."""
        return f"FROM pg_stat_activity WHERE pid = {self.pid} AND {_START} = {self.start}"


class Address:
    """The connection parameters. No message repeats the URL, since it can contain the password."""

    def __init__(self, url: str, password: Secret) -> None:
        self._read_password = password if callable(password) else None
        self.closed: deque[Backend] = deque(maxlen=_CLOSED_MAX)
        """The latest backends of closed connections. Behind a proxy, one can survive and keep its locks."""
        given, password = {}, password() if callable(password) else password
        with suppress(psycopg.Error, UnicodeError):
            given = conninfo_to_dict(url) | ({} if password is None else {"password": password})
        # Part of a password with an unescaped @ or / lands in another parameter, which libpq would print.
        is_ambiguous = re.match(r"\w+://[^@/]*[@/][^?]*@", url) or "@" in str(given.get("host"))[1:]
        # So does a password after a wrong separator or an empty value.
        is_misplaced = re.match(r"\w+://[^@/]*[?&]password=[^/]*@", url) or any(
            "password=" in str(value).lower() for name, value in given.items() if "password" not in name
        )
        if not given or is_ambiguous or is_misplaced or re.search("[^0-9,]", str(given.get("port", ""))):
            raise FollowError(
                "the source's URL is invalid; write postgresql://USER@HOST:PORT/DATABASE, "
                "and percent-encode characters such as @, / and %"
            )
        if re.search("[\0\ud800-\udfff]", password or ""):
            raise FollowError("the source's password must be UTF-8 without NUL characters")
        self.parameters = {**_DEFAULTS, **given, "client_encoding": "UTF8"}

    def connect(self, *, is_replication: bool) -> psycopg.Connection[Any]:
        """Open a connection, with the password as it is now."""
        parameters = self.parameters | {"replication": "database" if is_replication else "false"}
        try:
            if self._read_password and (password := self._read_password()) is not None:
                parameters["password"] = password
            return psycopg.connect(make_conninfo("", **parameters), autocommit=True)
        except SpecError as error:
            raise FollowError(str(error)) from None
        except psycopg.Error as error:
            raise _login_error(error) from None


class Link:
    """One connection. It raises `StoppedError` once ``stop`` is set."""

    def __init__(self, address: Address, stop: threading.Event, *, is_replication: bool = False) -> None:
        self._address, self._stop, self._lock = address, stop, threading.RLock()
        self._backend: Backend | None = None
        self._abortion: FollowError | None = None
        self._has_snapshot = False
        self.definitions: dict[str, list[list[str]]] | None = None
        """The results of `run_when_changed`, if a `Poller` discards them when they become outdated."""
        self._open(is_replication=is_replication)
        try:
            if self.version < VERSION_MIN:
                raise FollowError(
                    f"the source is PostgreSQL {self.version}; upgrade it to {VERSION_MIN} or later"
                )
            if self.run("SELECT pg_backend_pid()") != [[str(self._pq.backend_pid)]]:
                self._leave_pool(is_replication=is_replication)
            self.origins = {x: y for [x, y] in self.run("SELECT lower(name), source FROM pg_settings")}
            """Where each setting came from, before this connection changed any."""
            self.run(_SETTINGS)
            own = f"SELECT pid, {_START} FROM pg_stat_activity WHERE pid = pg_backend_pid()"
            [[pid, start]] = self.run(own)
            self._backend = Backend(int(pid), start) if start else None
            if is_replication and self._pq.parameter_status(b"server_encoding") == b"SQL_ASCII":
                # Otherwise one invalid string would end the stream of all tables, at every attempt.
                self.run("SET client_encoding = SQL_ASCII")
        except BaseException:
            self.close()
            raise

    def _open(self, *, is_replication: bool) -> None:
        self._connection = self._address.connect(is_replication=is_replication)
        self._pq, self._selector = self._connection.pgconn, selectors.DefaultSelector()
        self._selector.register(self._pq.socket, selectors.EVENT_READ)
        self.version = self._pq.server_version // 10_000
        self.is_copying = self._is_waiting = False
        self._heard_s = monotonic()

    def _leave_pool(self, *, is_replication: bool) -> None:
        """A pooler passes a session's settings and locks to others, except on a replication connection."""
        if not is_replication:
            self.close()
            self._open(is_replication=True)
        try:
            self.run("IDENTIFY_SYSTEM")
        except SourceError:
            raise FollowError(
                "the source's URL names a pooler without replication; connect to PostgreSQL directly"
            ) from None

    @property
    def pid(self) -> int:
        """The ID of the source's process."""
        return self._pq.backend_pid if self._backend is None else self._backend.pid

    def abort(self, error: FollowError) -> None:
        """Have the present and all later calls raise an error. Any thread may call this."""
        self._abortion = error

    def terminate(self, other: Link) -> None:
        """Terminate the backend of another connection."""
        if other._backend is not None:
            self.run(f"SELECT pg_terminate_backend(pid) {other._backend.source}")

    def end_survivors(self) -> None:
        """Terminate the backends whose connections this follower has closed."""
        for backend in list(self._address.closed):
            with suppress(SourceError):
                self.run(f"SELECT pg_terminate_backend(pid) {backend.source}")
            self._address.closed.remove(backend)

    def run(self, sql: str) -> list[list[str]]:
        """Return the rows of the last statement, with empty strings for NULL, or begin a COPY."""
        with self._using():
            self._heard_s = monotonic()
            self._pq.send_query(sql.encode())
            while self._pq.flush():
                self.wait(0.001)
            return self._results()

    def run_when_unlocked(self, sql: str, undo: str = "") -> list[list[str]]:
        """Like `run`, but retry for about a second after a lock conflict, each time after ``undo``."""
        for _ in range(0 if self._has_snapshot else _LOCK_RETRIES):
            try:
                return self.run(sql)
            except LockedError:
                self.run(undo)
                self.wait()
        return self.run(sql)

    def run_when_changed(self, sql: str, *, retries: bool = True) -> list[list[str]]:
        """Read functions, types or the like. The result is reused until a poll finds a change of those."""
        known = {} if self.definitions is None else self.definitions
        if sql not in known:
            known[sql] = self.run_when_unlocked(sql) if retries else self.run(sql)
        return known[sql]

    def in_snapshot[T](self, read: Callable[[], T]) -> T:
        """Call a function whose queries see one state of the catalog. A lock conflict restarts it."""
        for _ in range(_LOCK_RETRIES):
            try:
                return self._in_snapshot(read)
            except LockedError:
                self.wait()
        return self._in_snapshot(read)

    def _in_snapshot[T](self, read: Callable[[], T]) -> T:
        # The timeout keeps a suspended follower from holding back VACUUM.
        self.run("""
            BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY;
            SET LOCAL idle_in_transaction_session_timeout = '1min'""")
        self._has_snapshot = True
        try:
            return read()
        finally:
            self._has_snapshot = False
            if self._pq.transaction_status in (pq.TransactionStatus.INTRANS, pq.TransactionStatus.INERROR):
                self.run("COMMIT")

    def receive(self, n_max: int) -> list[memoryview]:
        """Return the COPY messages that have arrived, up to about ``n_max`` bytes. Without any, pause."""
        messages: list[memoryview] = []
        with self._using():
            get, has_read = self._pq.get_copy_data, False
            while n_max > 0:
                size, message = get(1)
                if size > 0:
                    messages.append(message)
                    n_max -= size
                    has_read = False
                elif size:
                    self.is_copying = False
                    self._results()
                    break
                elif has_read:
                    break
                else:
                    self._pq.consume_input()
                    has_read = True
        if messages:
            self._heard_s = monotonic()
        elif self.is_copying:
            self.wait(_IDLE_S)
        return messages

    def cancel_copy(self) -> None:
        """End a COPY without transferring its remaining rows. It may leave the transaction aborted."""
        if self.is_copying:
            with suppress(psycopg.Error):
                self._connection.cancel_safe(timeout=5)
        with suppress(SourceError, TransientError):  # The next command reports a lost connection.
            while self.is_copying:
                self.receive(1 << 20)

    def send(self, message: bytes) -> None:
        """Send a COPY message. Any thread may call this."""
        with self._using():
            self._pq.put_copy_data(message)
            self._pq.flush()

    def wait(self, timeout_s: float = _POLL_S) -> None:
        """Wait until input arrives."""
        has_input = bool(self._selector.select(timeout_s))
        self._check_stop()
        if has_input or not (self._is_waiting or self.is_copying):
            self._heard_s = monotonic()
        elif monotonic() > self._heard_s + SILENCE_S:
            self._check_silence()

    def _check_stop(self) -> None:
        if self._stop.is_set():
            raise StoppedError
        if self._abortion is not None:
            raise self._abortion

    def _check_silence(self) -> None:
        """Raise unless the backend is at work. One that waits for its client has lost the connection."""
        is_working = False
        if self._backend is not None:
            with Link(self._address, self._stop) as other:
                backend, other._backend = self._backend, None
                waits = other.run(f"SELECT wait_event_type, wait_event {backend.source}")
            # A stream answers while it waits for the log, but the creation of a slot does not.
            awaited = "ForStandby" if self.is_copying else "WaitFor"
            is_working = any(kind != "Client" or awaited in event for kind, event in waits)
        if not (is_working or self._selector.select(1.0)):
            self._is_waiting = False
            raise TransientError(
                f"the source has not answered for {SILENCE_S:g} s; check the network and any proxy"
            )
        self._heard_s = monotonic()

    def close(self) -> None:
        """Disconnect."""
        with self._lock:
            if self._is_waiting:  # A backend that waits for a lock would not notice.
                with suppress(psycopg.Error):
                    self._connection.cancel_safe(timeout=1)
            if self._backend is not None:
                self._address.closed.append(self._backend)
            self._selector.close()
            self._connection.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    @contextmanager
    def _using(self) -> Iterator[None]:
        self._check_stop()
        try:
            with self._lock:
                yield
        except psycopg.Error as error:
            lost = TransientError(f"lost the connection to the source: {_first_line(error)}")
            raise self._abortion or lost from None

    def _results(self) -> list[list[str]]:
        last, self._is_waiting = None, True
        while True:
            while self._pq.is_busy():
                self.wait()
                self._pq.consume_input()
            if (result := self._pq.get_result()) is None:
                break
            last = result
            if result.status in (pq.ExecStatus.COPY_OUT, pq.ExecStatus.COPY_BOTH, pq.ExecStatus.COPY_IN):
                self.is_copying = True
                break
        self._is_waiting = False
        if last is None:
            return []
        if last.status == pq.ExecStatus.FATAL_ERROR:
            raise self._abortion or _error_of(last)
        return [
            [(last.get_value(row, column) or b"").decode() for column in range(last.nfields)]
            for row in range(last.ntuples)
        ]


def replication_link(
    address: Address, stop: threading.Event, given: Link | None
) -> AbstractContextManager[Link]:
    """Return a new replication connection, or a given one that the block leaves open."""
    return Link(address, stop, is_replication=True) if given is None else nullcontext(given)


def _first_line(error: Exception) -> str:
    return " ".join(str(error).removeprefix("connection failed: ").partition("\n")[0].split())


def _login_error(error: Exception) -> FollowError:
    message = f"cannot connect to the source: {_first_line(error)}"
    for symptom, fix in _LOGIN_FIXES.items():
        if re.search(symptom, message):
            return FollowError(f"{message}; {fix}")
    return TransientError(f"{message}; check the URL, and that the source is running")


def _error_of(result: pq.abc.PGresult) -> FollowError:
    fields = pq.DiagnosticField
    sqlstate, message, hint = (
        (result.error_field(each) or b"").decode(errors="replace")
        for each in (fields.SQLSTATE, fields.MESSAGE_PRIMARY, fields.MESSAGE_HINT)
    )
    if not sqlstate:
        return TransientError("lost the connection to the source")
    message = f"the source reports: {message}" + (f". {hint}" if hint else "")
    if sqlstate == "55P03":
        return LockedError(f"{message}; if that lasts, find the lock's holder in pg_locks there")
    return TransientError(message) if sqlstate.startswith(_TRANSIENT) else SourceError(message, sqlstate)
