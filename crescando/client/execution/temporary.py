"""Drops the temporary objects of a subsession that closes. Those of a client end with its membership."""

from contextlib import suppress
from functools import partial

from crescando.catalog.names import Namespace
from crescando.client.execution.backend import Backend
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.common.threads import Future
from crescando.errors import ClosedError, RefusedError, is_contention

_RETRY_S = 1.0


def register(dispatcher: Dispatcher, namespace: Namespace) -> None:
    """Record that a session has tried to create a temporary object."""
    dispatcher.root.shared[Namespace, dispatcher.home] = namespace
    if dispatcher.home.is_closed:
        drop_temporary(dispatcher.home)


def drop_temporary(dispatcher: Dispatcher) -> None:
    """Start to drop the objects of a closed session, without waiting."""
    if namespace := dispatcher.root.shared.pop((Namespace, dispatcher), None):
        backend = dispatcher.root.unordered.backend
        _drop(backend, namespace)
        _drop_later(backend, namespace)  # A commit that is under way can still add some.


def _drop_later(backend: Backend, namespace: Namespace) -> None:
    with suppress(ClosedError):
        backend.call_later(_RETRY_S, partial(_drop, backend, namespace))


def _drop(backend: Backend, namespace: Namespace) -> None:
    def proceed(done: Future[Catalog]) -> None:
        if (error := done.exception()) is None:
            if entries := [x for x in done.result().values() if x.namespace == namespace and not x.is_hidden]:
                with suppress(ClosedError):
                    backend.ddl.redefine((), entries).add_done_callback(proceed)
        elif not isinstance(error, ClosedError | RefusedError) or is_contention(error):
            _drop_later(backend, namespace)

    with suppress(ClosedError):
        backend.catalog.forget_lost(namespace)
        backend.catalog.refresh().add_done_callback(proceed)
