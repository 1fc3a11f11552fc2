"""Connections and cursors. A connection owns a subsession of a store that others may share."""

import os
import threading
import weakref
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext
from functools import cache, partial
from itertools import chain, islice, pairwise
from typing import Any, NamedTuple, Self, cast

from crescando.client.data.answer import Answer
from crescando.client.data.parameter_sets import statement_sets
from crescando.client.execution.answer_stream import AnswerStream
from crescando.client.futures.waiting import TIMEOUT_S_DEFAULT, checked_timeout
from crescando.client.transactions.mode import DEFAULT_MODE, Mode
from crescando.cluster.session.store import Session, checked_atomic
from crescando.common.signals import ends_work, refuse_reentry
from crescando.dbapi import errors, stores
from crescando.dbapi.errors import InterfaceError, ProgrammingError, translated
from crescando.dbapi.streamed_rows import StreamedRows
from crescando.engine import paging
from crescando.expressions.binder.template import Params
from crescando.query.postgres.executor import command_of
from crescando.query.runner.blocking import UnbatchableError
from crescando.schema import DataType
from crescando.sql.dialects import POSTGRES
from crescando.sql.lexer import scan
from crescando.sql.parser.control import Control

_COMMIT = Control("commit")


def connect(
    database: str | os.PathLike[str] | Session = ":memory:",
    *,
    autocommit: bool = False,
    timeout_s: float | None = None,
    atomic_statements: bool | None = None,
    **options: Any,
) -> Connection:
    """Open a connection.

    Parameters
    ----------
    database : str, path or Session
        A data directory, ``":memory:"``, ``":memory:NAME"``, a ``crescando://`` URL, or an open store or
        session. A process's connections to one directory, name or URL share a store, which closes with
        the last of them. A store that is passed in is never closed.
    autocommit : bool
        Whether each statement commits by itself.
    timeout_s : float, optional
        Seconds to wait for each statement and commit. Defaults to the store's timeout.
    atomic_statements : bool, optional
        With False and `autocommit`, a statement skips the rows on which it fails, and writes the others. It
        applies to this connection only, and defaults to the setting of a store that is passed in, or True.
    **options
        Arguments of `crescando.open`, or of `crescando.connect` for a URL.
    """
    return Connection._open(
        database, autocommit=autocommit, timeout_s=timeout_s, atomic_statements=atomic_statements, **options
    )


class Connection:
    """A connection, returned by `connect`, for one thread at a time.

    Leaving a ``with`` block commits, or rolls back after an exception, and closes the connection.

    Attributes
    ----------
    store : Session
        The underlying store. Calls on it are not part of the connection's transaction.
    timeout_s : float or None
        The timeout that was passed to `connect`.
    """

    Warning = errors.Warning
    Error = errors.Error
    InterfaceError = errors.InterfaceError
    DatabaseError = errors.DatabaseError
    DataError = errors.DataError
    OperationalError = errors.OperationalError
    IntegrityError = errors.IntegrityError
    InternalError = errors.InternalError
    ProgrammingError = errors.ProgrammingError
    NotSupportedError = errors.NotSupportedError

    def __init__(
        self,
        store: Session,
        shared: stores.SharedStore | None,
        autocommit: bool,
        timeout_s: float | None,
        atomic_statements: bool | None = None,
    ) -> None:
        self.store = store
        self.timeout_s = timeout_s
        self._session = _own_session(store, timeout_s, atomic_statements)
        self._executor, self._core = self._session._executors.sql(), self._session._executors.require_core()
        self._shared = shared
        self._autocommit = bool(autocommit)
        self._mode = DEFAULT_MODE
        self._level: str | None = None
        self._is_closed = False
        self._pid = os.getpid()
        self._finalizer = weakref.finalize(self, _release_later, self._session, shared)
        self._finalizer.atexit = False

    @classmethod
    def _open(
        cls,
        database: str | os.PathLike[str] | Session,
        *,
        autocommit: bool = False,
        timeout_s: float | None = None,
        atomic_statements: bool | None = None,
        **options: Any,
    ) -> Self:
        """See `connect`."""
        with translated():
            refuse_reentry()
            checked_timeout(timeout_s, TIMEOUT_S_DEFAULT)
            if atomic_statements is not None:
                checked_atomic(atomic_statements)
            if not isinstance(database, Session):
                shared = stores.find(database, options)
                return cls(shared.acquire(options), shared, autocommit, timeout_s, atomic_statements)
        if options:
            raise ProgrammingError(f"the store is already open; omit {', '.join(options)}")
        if database.is_closed:
            raise InterfaceError("the store is closed; open a new one")
        return cls(database, None, autocommit, timeout_s, atomic_statements)

    @property
    def closed(self) -> bool:
        """Whether the connection or its store is closed. In a forked child, inherited ones are."""
        return self._is_closed or self.store.is_closed or self._pid != os.getpid()

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open."""
        return self._core.control.transaction is not None and not self.closed

    @property
    def autocommit(self) -> bool:
        """Whether statements outside ``BEGIN`` commit by themselves. It can be set between transactions."""
        return self._autocommit

    @autocommit.setter
    def autocommit(self, value: bool) -> None:
        if self.in_transaction and bool(value) != self._autocommit:
            raise ProgrammingError("autocommit cannot change inside a transaction; commit or roll back first")
        self._autocommit = bool(value)

    @property
    def isolation_level(self) -> str | None:
        """The level of later transactions, such as ``"SERIALIZABLE"``; None means ``READ COMMITTED``."""
        return self._level

    @isolation_level.setter
    def isolation_level(self, level: str | None) -> None:
        self._set_mode(level, self._mode.is_read_only)
        # As in PostgreSQL, READ UNCOMMITTED keeps its name although it runs as READ COMMITTED.
        self._level = level.upper().replace("_", " ") if level else None

    @property
    def read_only(self) -> bool:
        """Whether later transactions are read-only. Statements that commit by themselves are not affected."""
        return self._mode.is_read_only

    @read_only.setter
    def read_only(self, value: bool) -> None:
        self._set_mode(self._mode.level, value)

    def _set_mode(self, level: str | None, is_read_only: bool) -> None:
        with translated():
            mode = Mode.of(level or None, is_read_only)
        if self.in_transaction and mode != self._mode:
            raise ProgrammingError("the mode cannot change inside a transaction; commit or roll back first")
        self._mode = mode

    def cursor(self) -> Cursor:
        """Return a new cursor. All cursors of a connection share its transaction."""
        self._check()
        return Cursor(self)

    def execute(self, operation: str, parameters: Params = ()) -> Cursor:
        """Call `Cursor.execute` on a new cursor."""
        return self.cursor().execute(operation, parameters)

    def executemany(self, operation: str, seq_of_parameters: Iterable[Params]) -> Cursor:
        """Call `Cursor.executemany` on a new cursor."""
        return self.cursor().executemany(operation, seq_of_parameters)

    def commit(self) -> None:
        """Commit the open transaction, if any. It ends even if this raises, as with `ConflictError`."""
        self._check()
        if self.in_transaction:
            with translated():
                refuse_reentry()  # The interrupted code must keep its transaction.
                self._control(_COMMIT)

    def rollback(self) -> None:
        """Discard the open transaction, if any."""
        if self._is_closed:
            self._check()
        if self.in_transaction:
            with translated():
                self._core.control.roll_back()

    @ends_work
    def close(self) -> None:
        """Roll back and close. Any later call, including this one, raises `InterfaceError`."""
        try:
            if self._is_closed:
                self._check()
            # The session stays in the ended transaction. Otherwise, a statement that a cancelled task has
            # left in a thread could still start, and would commit by itself.
            if (transaction := self._core.control.transaction) is not None and not self.closed:
                with translated():
                    transaction.rollback()
        finally:
            self._is_closed = True
            if self._finalizer.detach():
                _release(self._session, self._shared)

    def __enter__(self) -> Self:
        self._check()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if self._is_closed:
            return
        try:
            if kind is None:
                self.commit()
        finally:
            self.close()

    def _check(self) -> None:
        if self._pid != os.getpid():
            raise InterfaceError("a connection cannot be used in a forked process; open a new one")
        if self.closed:
            raise InterfaceError(
                f"the {'connection' if self._is_closed else 'store'} is closed; open a new one"
            )

    def _run(self, sql: str, parameters: Params, *, may_stream: bool) -> Any:
        if (control := _control_of(sql)) is None:
            self._begin_implicitly()
        elif control.verb == "commit":
            return self.commit()
        elif control.verb == "rollback":
            return self.rollback()
        elif control.verb == "begin":
            if self.in_transaction:
                raise ProgrammingError("a transaction is already open; commit or roll back before BEGIN")
            return self._control(_begin_with(self._mode.changed(control.level, control.is_read_only)))
        else:
            self._begin_implicitly()
            if not self.in_transaction:
                raise ProgrammingError(f"{control.verb.upper()} needs a transaction; run BEGIN first")
        return self._execute(sql, parameters, may_stream=may_stream)

    def _run_many(self, sql: str, sets: list[Params]) -> int | list[Any]:
        """Return the total row count, or the result of each set if they had to run separately."""
        if _control_of(sql):
            raise ProgrammingError("executemany takes an INSERT, UPDATE or DELETE; use execute")
        self._begin_implicitly()
        try:
            return self._blocking(partial(self._executor.run_many, sql, sets, None))
        except UnbatchableError:
            if not _is_write(sql):
                raise
        with nullcontext() if self.in_transaction else self._own_transaction():
            return [self._execute(sql, each, may_stream=False) for each in sets]

    @contextmanager
    def _own_transaction(self) -> Iterator[None]:
        try:
            self._control(_begin_with(DEFAULT_MODE))
            yield
            self.commit()
        finally:
            self.rollback()

    def _begin_implicitly(self) -> None:
        if not (self._autocommit or self.in_transaction):
            self._control(_begin_with(self._mode))

    # All waits go through these methods, which the connection for asyncio overrides.

    def _execute(self, sql: str, parameters: Params, *, may_stream: bool) -> Any:
        refuse_reentry()
        return self._executor.run(sql, parameters, None, may_stream=may_stream)

    def _control(self, control: Control) -> None:
        refuse_reentry()
        self._core.control.run(control, (), None)

    def _wait(self, handle: Any) -> Any:
        return handle.result()

    @staticmethod
    def _blocking[T](work: Callable[[], T]) -> T:
        refuse_reentry()
        return work()


def _own_session(store: Session, timeout_s: float | None, atomic_statements: bool | None) -> Session:
    """Open a session as the server does for a client, so that its transaction and settings are its own."""
    session = store.subsession(
        timeout_s=timeout_s,
        atomic_statements=store.atomic_statements if atomic_statements is None else atomic_statements,
        sequential=True,
        execution=store._dispatcher.execution,
    )
    session.locking.is_default, session.locking.timeout_s = True, store.locking.timeout_s
    session.reuse = store.reuse
    return session


@cache
def _begin_with(mode: Mode) -> Control:
    access = "READ ONLY" if mode.is_read_only else "READ WRITE"
    return cast("Control", command_of(f"BEGIN ISOLATION LEVEL {mode.level or 'READ COMMITTED'} {access}"))


def _release(session: Session, shared: stores.SharedStore | None) -> None:
    try:
        session.close()
    finally:
        if shared is not None:
            shared.release()


def _release_later(session: Session, shared: stores.SharedStore | None) -> None:
    """Release from a finalizer, which may run under a lock or in the store's own thread."""
    threading.Thread(
        target=_release, args=(session, shared), name="crescando-dbapi-close", daemon=True
    ).start()


def _control_of(sql: str) -> Control | None:
    """Return a parsed statement if it controls a transaction."""
    command = command_of(sql)
    return command if isinstance(command, Control) else None


def _is_write(sql: str) -> bool:
    tokens = scan(sql, POSTGRES)
    words = [each.text.lower() if each.kind == "word" else "" for each in tokens]
    heads = words if words[:1] == ["with"] else words[:1]
    # MERGE and REPLACE can also be names.
    has_verb = any(each in heads and (each, "into") in pairwise(words) for each in ("merge", "replace"))
    return has_verb or not {"insert", "update", "delete"}.isdisjoint(heads)


class ColumnDescription(NamedTuple):
    """One item of ``Cursor.description``."""

    name: str
    type_code: DataType
    display_size: None = None
    internal_size: None = None
    precision: int | None = None
    scale: int | None = None
    null_ok: None = None


class Cursor:
    """Executes statements and holds the last result. It is an iterator and a context manager.

    A large result is read from a snapshot as its rows are fetched, even after a write or a commit.

    Attributes
    ----------
    connection : Connection
        The connection that created it.
    description : tuple or None
        Seven items per result column. The name, the `~crescando.DataType`, and a decimal's precision and
        scale are set. None if the statement has no result set.
    arraysize : int
        The default size for `fetchmany`.
    """

    lastrowid = None
    _may_stream = True

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.arraysize = 1
        self._is_closed = False
        self.description: tuple[ColumnDescription, ...] | None
        self._rows: Iterator[tuple[Any, ...]]
        self._stream: StreamedRows | None = None
        self._clear()

    @property
    def rowcount(self) -> int:
        """The number of rows returned or written; -1 for other statements.

        To count a result that is larger than a page, this reads all its remaining rows into memory.
        """
        if self._stream is None:
            return self._rowcount
        with translated():
            return self._stream.count()

    @rowcount.setter
    def rowcount(self, value: int) -> None:
        self._rowcount = value

    def execute(self, operation: str, parameters: Params = ()) -> Self:
        """Execute one statement, with a sequence for ``?`` and ``$1`` or a mapping for ``:name``."""
        self._start(operation)
        with translated():
            result = self.connection._run(operation, parameters, may_stream=self._may_stream)
            if isinstance(result, AnswerStream) and result._secure is not None:
                self.connection._blocking(result._secure)
        if isinstance(result, AnswerStream):
            self._stream = StreamedRows(result, self.connection._blocking)
            self._describe(result)
            self._rows = chain.from_iterable(self._stream)
        elif result is not None:
            self._collect([result])
        return self

    def executemany(self, operation: str, seq_of_parameters: Iterable[Params]) -> Self:
        """Execute a write for each parameter set, and concatenate the rows of RETURNING.

        Sets run as one statement, or one by one if the write has RETURNING or a subquery. In that case, an
        error leaves the earlier sets in the open transaction. With autocommit, all sets commit or none.
        """
        self._start(operation)
        with translated():
            result = self.connection._run_many(operation, statement_sets(operation, seq_of_parameters))
        if isinstance(result, int):
            self._rowcount = result
        else:
            self._collect(result)
        return self

    def fetchone(self) -> tuple[Any, ...] | None:
        """Return the next row, or None after the last."""
        return next(self._result(), None)

    def fetchmany(self, size: int | None = None) -> list[tuple[Any, ...]]:
        """Return up to `size` rows."""
        size = self.arraysize if size is None else size
        try:
            rows = islice(self._result(), size)
        except ValueError:
            raise ProgrammingError("the fetch size must be a non-negative integer") from None
        if self._stream is not None:
            self._stream.are_kept = size is None or size > paging.PAGE_ROWS
        return list(rows)

    def fetchall(self) -> list[tuple[Any, ...]]:
        """Return the remaining rows."""
        if self._stream is not None:
            self._stream.are_kept = True
        return list(self._result())

    def setinputsizes(self, sizes: object) -> None:
        """Do nothing, as PEP 249 permits."""

    def setoutputsize(self, size: int, column: int | None = None) -> None:
        """Do nothing; values are never truncated."""

    def close(self) -> None:
        """Discard the result and close the cursor."""
        self._is_closed, self._rows = True, iter(())
        if self._stream is not None:
            self._rowcount, self._stream = self._stream.close(), None

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> tuple[Any, ...]:
        return next(self._result())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _check(self) -> None:
        if self._is_closed:
            raise InterfaceError("the cursor is closed; open a new one")
        self.connection._check()

    def _clear(self) -> None:
        self.description = None
        self._oids: tuple[int, ...] = ()
        self._rowcount = -1
        self._rows = iter(())
        if self._stream is not None:
            self._stream.close()
            self._stream = None

    def _start(self, operation: str) -> None:
        self._check()
        self._clear()
        if not isinstance(operation, str):
            raise ProgrammingError(f"a statement must be a str, not {type(operation).__name__}")

    def _collect(self, results: Iterable[Any]) -> None:
        self._rowcount, answers = 0, []
        for result in results:
            if isinstance(result, Answer):
                self._rowcount += len(result)
                answers.append(result)
            else:
                self._rowcount += result.affected
                if result.returned is not None:
                    answers.append(result.returned)
        if answers:
            self._describe(answers[0])
            self._rows = chain.from_iterable(map(Answer.__iter__, answers))

    def _describe(self, result: Answer | AnswerStream) -> None:
        self.description, self._oids = tuple(map(_described, result.names, result.types)), result._oids

    def _result(self) -> Iterator[tuple[Any, ...]]:
        self._check()
        if self.description is None:
            raise ProgrammingError("the cursor has no result set; execute a query, or add RETURNING")
        if self._stream is not None and self._stream.error is not None:
            raise self._stream.error.with_traceback(None)
        return self._rows


def _described(name: str, kind: DataType) -> ColumnDescription:
    if kind.precision:
        return ColumnDescription(name, kind, precision=kind.precision, scale=kind.scale)
    return ColumnDescription(name, kind)
