"""The requests that backups and restores make of a store, beyond its public API."""

from collections.abc import Mapping
from typing import cast

from crescando.client.execution.handles import ControlHandle
from crescando.cluster.session.store import Session
from crescando.common.threads import Future
from crescando.composition.backend.loop_backend import LoopBackend
from crescando.errors import SpecError
from crescando.routing.store import StoreConfig
from crescando.schema import TableSchema


def check_session(store: object) -> None:
    """Raise `SpecError` unless an argument is an open store."""
    if not isinstance(store, Session):
        raise SpecError(f"the first argument must be an open store, not {type(store).__name__}")


def backend_of(store: Session) -> LoopBackend:
    """Return the backend of a session that is open."""
    store._dispatcher.check_entry()
    return cast("LoopBackend", store._dispatcher.backend)


def result_of[T](store: Session, future: Future[T], what: str) -> T:
    """Wait for a request, which `what` names in errors."""
    return ControlHandle[T](store._dispatcher, future, lambda result: result, what).result()


def fetch_counters(store: Session) -> dict[tuple[int, int], tuple[int, bool]]:
    """Return the state of each sequence and identity column."""
    states = backend_of(store).sequences.counter_states()
    return result_of(store, states, "the request for the identity counters")


def fetch_config(store: Session) -> StoreConfig:
    """Return the current configuration."""
    return result_of(store, backend_of(store).config.layout(), "the request for the configuration")[1]


def fetch_catalog(store: Session) -> Mapping[str, TableSchema]:
    """Return the current tables and views."""
    return result_of(store, backend_of(store).catalog.refresh(), "the request for the catalog")
