"""The dispatchers of subsessions, which have their own order of writes but use one session's backend."""

from collections import OrderedDict
from collections.abc import Sequence
from typing import Any, NoReturn, cast

from crescando.client.execution.backend import CHANGING, Backend, Intercepted, OperationFuture
from crescando.client.execution.dispatcher import Dispatcher, Rebindable
from crescando.client.futures.waiting import DefaultTimeout, Steps
from crescando.compute.statement.shape import Kind
from crescando.errors import ReadOnlyError, SpecError
from crescando.roles.protocol.requests import Request


def refuse_change(*_: object, **__: object) -> NoReturn:
    """Raise the error of a read-only session."""
    raise ReadOnlyError("the session is read-only; use another one to write, opened without read_only")


class SubsessionDispatcher(Dispatcher):
    """The `home` of a subsession of the session whose dispatcher is `root`.

    A cached plan keeps the dispatcher that made it, even a closed one. Plans send through the dispatcher that
    they are given, but their handles have the timeout of the one that they keep. So only subsessions with
    the same timeout and execution path share a cache.
    """

    def __init__(self, root: Dispatcher, timeout_s: float, execution: str = "auto") -> None:
        if execution not in ("auto", "duckdb"):
            raise SpecError(f"execution must be 'auto' or 'duckdb', not {execution!r}")
        super().__init__(root.unordered.backend, timeout_s)
        self.execution = execution
        self._root, self.lock, self.unread, self.renewals = root, root.lock, root.unread, root.renewals
        settings = timeout_s, isinstance(timeout_s, DefaultTimeout), execution
        if settings == (root.timeout_s, isinstance(root.timeout_s, DefaultTimeout), root.execution):
            self.statements = root.statements
        else:
            self.statements = root.subsession_caches.setdefault(settings, OrderedDict())

    @property
    def root(self) -> Dispatcher:
        """The dispatcher of the session that owns the backend."""
        return self._root


class BlockHome(Dispatcher):
    """The `home` of the transactions that threads and tasks open with BEGIN on one session.

    It has the session's settings, but its own `order`: a write in the session's may be waiting for the locks
    of such a transaction, which must not queue behind it.
    """

    def __init__(self, session: Dispatcher) -> None:
        super().__init__(session.unordered.backend, session.timeout_s)
        self._session, self.statements, self.lock = session, session.statements, session.lock
        self.unread, self.renewals, self.locking = session.unread, session.renewals, session.locking
        self.reuse, self.sessions, self.is_read_only = session.reuse, session.sessions, session.is_read_only
        self.atomic_statements = session.atomic_statements

    @property
    def root(self) -> Dispatcher:
        """See `Dispatcher.root`."""
        return self._session.root

    @property
    def session(self) -> Dispatcher:
        """See `Dispatcher.session`."""
        return self._session

    @property
    def observes_locks(self) -> bool:
        """True, since its transactions take locks."""
        return True

    @property
    def is_closed(self) -> bool:
        """Whether the session is closed."""
        return self._session.is_closed

    def check_usable(self) -> None:
        """See `Dispatcher.check_usable`."""
        self._session.check_usable()

    def spawn(self, steps: Steps[None], name: str) -> None:
        """See `Dispatcher.spawn`."""
        self._session.spawn(steps, name)


class _RefusingWrites(Dispatcher):
    """Refuses writes and DDL; a `_ReadOnlyBackend` refuses the other changes."""

    is_read_only = True

    def send(
        self, requests: Sequence[Request], sources: Sequence[Rebindable], inputs: Sequence[Any]
    ) -> Sequence[OperationFuture]:
        """See `Dispatcher.send`."""
        if any(each.shape.kind is not Kind.READ for each in requests):
            refuse_change()
        return super().send(requests, sources, inputs)

    def send_one(self, request: Request, source: Rebindable, inputs: Any) -> OperationFuture:
        """See `Dispatcher.send_one`."""
        if request.shape.kind is not Kind.READ:
            refuse_change()
        return super().send_one(request, source, inputs)

    def before_ddl(self, table: str | None) -> None:
        """Refuse DDL."""
        refuse_change()


class ReadOnlyDispatcher(_RefusingWrites, SubsessionDispatcher):
    """The `home` of a subsession that refuses writes, loads and DDL."""

    def __init__(self, root: Dispatcher, timeout_s: float, execution: str = "auto") -> None:
        SubsessionDispatcher.__init__(self, root, timeout_s, execution)
        # Joins share a round only if they have the same backend.
        self.backend = cast("Backend", root.shared.setdefault("read-only", _ReadOnlyBackend(self.backend)))


class ReadOnlyRootDispatcher(_RefusingWrites):
    """The `root` of each session of a read-only store."""

    def __init__(self, backend: Backend, timeout_s: float) -> None:
        super().__init__(cast("Backend", _ReadOnlyBackend(backend)), timeout_s)


class _ReadOnlyBackend:
    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        # Every statement uses these, and `__getattr__` is slow.
        self.catalog, self.submit_batch = backend.catalog, backend.submit_batch

    def __getattr__(self, name: str) -> Any:
        member = getattr(self._backend, name)
        return Intercepted(member, CHANGING[name], refuse_change) if name in CHANGING else member
