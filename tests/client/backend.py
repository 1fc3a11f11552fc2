"""A `Backend` in one thread: real engines, no network, operations in the order of submission.

Rules of the file: what travels between processes is encoded and decoded here
too. Nothing is answered while the backend is held, so that tests can look at
operations on their way without sleeping.
"""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from functools import partial
from itertools import pairwise
from types import SimpleNamespace
from typing import Any

from crescando.client.futures.pending import Pending
from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import outage_limit_s
from crescando.compute.statement.ranges import intersect
from crescando.compute.statement.shape import (
    Column,
    Kind,
    Operation,
    Shape,
    decode_parameters,
    encode_parameters,
)
from crescando.engine.base import Results
from crescando.engine.scan.engine import ScanEngine
from crescando.engine.validate import validate_parameters, validate_shape
from crescando.errors import ClosedError, ReadCancelledError, ReadFailedError, RefusedError
from crescando.roles.client.tracking.reassembly import contents_of
from crescando.roles.protocol.requests import (
    REQUEST_BYTES_MAX,
    BatchStep,
    Explanation,
    GroupsPage,
    MultiPartRead,
    Request,
    ResultPage,
    SchemaChanged,
    WriteOutcome,
)
from crescando.schema import TableSchema
from crescando.types import RING_MAX, KeyRange, Position, ProcessId, position
from tests.engine.reports import reports

CLIENT = ProcessId("client", "c1")


class EngineBackend:
    """Runs every operation on `n_engines` engines that share the ring.

    Parameters
    ----------
    n_engines : int
        Each owns two arcs.
    """

    is_partitioned = can_speculate = False

    def __init__(self, n_engines: int = 2) -> None:
        n_arcs = 2 * n_engines
        cuts = [(RING_MAX + 1) * n // n_arcs for n in range(n_arcs + 1)]
        arcs = [KeyRange(low, high - 1) for low, high in pairwise(cuts)]
        self.arcs = [tuple(arcs[n::n_engines]) for n in range(n_engines)]
        self.engines = [ScanEngine() for _ in range(n_engines)]
        for engine, owned in zip(self.engines, self.arcs, strict=True):
            engine.set_ranges(owned)
        self.tables: dict[str, TableSchema] = {}
        self.catalog = SimpleNamespace(tables={}, pending_changes=set(), refresh=self._refresh_catalog)
        self.ddl = SimpleNamespace(create_table=self._create_table, drop_table=self._drop_table)
        self.out_of_band = SimpleNamespace(explain=self._explain)
        self.config = SimpleNamespace(borders=tuple)
        self.long_tables = {}
        self.n_batches = 0
        self.n_closed = 0
        self.is_held = False
        self.changed_is_stable = True
        self.fail_next: deque[Exception | None] = deque()
        self._waiting: deque[Callable[[], None]] = deque()
        self._number = 0
        self._n_open = 0
        self._instance = 0
        self._table_id = 0

    # What tests do.
    def hold(self) -> None:
        """Answer nothing from now on."""
        self.is_held = True

    def release(self) -> None:
        """Answer everything that was held back, in order."""
        self.is_held = False
        while self._waiting:
            self._waiting.popleft()()

    def replace_table(self, schema: TableSchema) -> None:
        """Drop a table and make it anew behind the session's back."""
        self._drop(schema.name)
        self._create(schema)

    # The contract.
    @property
    def in_flight(self) -> int:
        return self._n_open

    @property
    def returned_bytes_max(self) -> None:
        return None

    @property
    def request_bytes_max(self) -> int:
        return REQUEST_BYTES_MAX

    def throttle(self) -> None:
        """Nothing waits."""

    def responding_storages(self):
        return []

    def submit_batch(
        self, requests: Sequence[Request], pendings: Sequence[Pending], *, may_defer=False
    ) -> None:
        self._check()
        for pending in pendings:
            pending.number = self._number = self._number + 1
        for request, pending in zip(requests, pendings, strict=True):
            self._send(request, pending)

    def take_number(self):
        self._number += 1
        return self._number

    def hand_over(self, work):
        work()

    def call_later(self, seconds, callback):
        """This backend has no clock, so only immediate calls run; unread failures are reported on close."""
        if not seconds:
            callback()

    def flush(self, number=0) -> None:
        """Nothing waits."""

    def _check(self) -> None:
        if self.n_closed:
            raise ClosedError("the backend is closed")
        self.n_batches += 1

    def _send(self, request: Request, pending: Pending) -> None:
        assert request.ranges
        self._n_open += 1
        pending.add_done_callback(self._count)
        self._later(partial(self._answer, request, pending))

    def _count(self, _: object) -> None:
        self._n_open -= 1

    def _create_table(self, schema: TableSchema) -> Future[TableSchema]:
        future: Future[TableSchema] = Future()
        self._later(lambda: _settle(future, lambda: self._create(schema, is_heard=True)))
        return future

    def _explain(self, request: Request) -> Future[tuple[Explanation, ...]]:
        """Let every engine explain."""
        done: Future[tuple[Explanation, ...]] = Future()
        told = (engine.explain(request.shape, request.parameters) for engine in self.engines)
        done.set_result(tuple(Explanation(CLIENT, each, 0.0, 0.0, 0, 0.0, 0.0, 0.0) for each in told))
        return done

    def cancel(self, pendings: tuple[Pending, ...]) -> None:
        """End reads that have no outcome."""
        for pending in pendings:
            if not pending.outcome.done():
                pending.outcome.set_exception(ReadCancelledError("the read was cancelled"))

    def _drop_table(self, name: str) -> Future[None]:
        future: Future[None] = Future()

        def drop() -> None:
            if name not in self.tables:
                raise RefusedError(f"no table is named {name!r}")
            self._drop(name)
            self.catalog.tables = {
                known: schema for known, schema in self.catalog.tables.items() if known != name
            }

        self._later(lambda: _settle(future, drop))
        return future

    def session_timeout(self, timeout_s: float) -> float:
        return outage_limit_s(timeout_s)  # A test that leaves a request unanswered must end.

    def outage(self) -> None:
        return None

    def _refresh_catalog(self) -> Future[Mapping[str, TableSchema]]:
        future: Future[Mapping[str, TableSchema]] = Future()

        def refresh() -> Mapping[str, TableSchema]:
            self.catalog.tables = dict(self.tables)
            return self.catalog.tables

        self._later(lambda: _settle(future, refresh))
        return future

    def close(self, timeout_s: float) -> None:
        self.n_closed += 1

    # How it works.
    def _later(self, task: Callable[[], None]) -> None:
        if self.is_held:
            self._waiting.append(task)
        else:
            task()

    def _create(self, schema: TableSchema, is_heard: bool = False) -> TableSchema:
        if schema.name in self.tables:
            raise RefusedError(f"table {schema.name!r} exists")
        self._table_id += 1
        made = schema.with_ids(self._table_id)
        for engine in self.engines:
            engine.create_table(made)
        self.tables[schema.name] = made
        if is_heard:
            self.catalog.tables = {**self.catalog.tables, schema.name: made}
        return made

    def _drop(self, name: str) -> None:
        made = self.tables.pop(name)
        for engine in self.engines:
            engine.drop_table(made.id)

    def _answer(self, request: Request, pending: Pending) -> None:
        error = self.fail_next.popleft() if self.fail_next else None
        if error is not None:
            if isinstance(error, SchemaChanged) and self.changed_is_stable:
                pending.stable.set_result(None)
            else:
                pending.stable.set_exception(error)
            pending.outcome.set_exception(error)
            return
        self._instance += 1
        at = position(self._instance, 0)
        pending.stable.set_result(None)
        steps = []
        writes: list[Request | BatchStep] = [request, *request.steps]
        for step in writes:
            shape = Shape.decode(step.shape.encode())
            parameters = decode_parameters(shape, encode_parameters(shape, step.parameters))
            schema = next((table for table in self.tables.values() if table.id == shape.table), None)
            if schema is None:
                pending.outcome.set_exception(SchemaChanged("the table is gone"))
                return
            validate_shape(shape, schema)
            validate_parameters(shape, schema, parameters)
            steps.append((shape, parameters))
        results = []
        for engine, arcs in zip(self.engines, self.arcs, strict=True):
            scope = intersect(request.ranges, arcs)
            if scope:
                operations = [
                    Operation(at, CLIENT, pending.number, *step, scope, place if request.steps else -1)
                    for place, step in enumerate(steps)
                ]
                results.extend(engine.execute(operations))
        _settle(pending.outcome, lambda: _outcome(steps[0][0], at, results))
        pending.source = pending.inputs = None


class AlteredCatalog:
    """Stands in for a backend's catalog, and passes its tables through a function."""

    def __init__(self, catalog, alter):
        self._catalog, self._alter = catalog, alter

    def __getattr__(self, name):
        member = getattr(self._catalog, name)
        return self._alter(member) if name == "tables" else member


def _settle(future: Future[Any] | Promise[Any], task: Callable[[], Any]) -> None:
    try:
        future.set_result(task())
    except Exception as error:  # noqa: BLE001  # The future carries it.
        future.set_exception(error)


def _outcome(shape: Shape, at: Position, results: Sequence[Results]) -> Any:
    for result in results:
        for failed in result.failed:
            if failed.kind == "schema":
                raise SchemaChanged(failed.text)
            raise ReadFailedError(failed.text)
    if shape.kind is not Kind.READ:
        return WriteOutcome(
            at, tuple(c for result in results for w in reports(result.written) for c in w.counts)
        )
    return MultiPartRead(
        at,
        tuple(piece for result in results for piece in _pieces(result)),
        tuple(groups for result in results for groups in _groups(result)),
    )


def _groups(result: Results) -> list[GroupsPage]:
    return [groups for partials in result.partials for groups in contents_of(partials)]


def _pieces(result: Results) -> list[ResultPage]:
    pieces = []
    for rows in result.rows:
        for index in range(len(rows.number)):
            start, stop = int(rows.offsets[index]), int(rows.offsets[index + 1])
            columns: tuple[Column, ...] = tuple(column.slice(start, stop) for column in rows.columns)
            pieces.append(ResultPage.of(rows.scopes[int(rows.scope[index])], rows.names, columns))
    return pieces
