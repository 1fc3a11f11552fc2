"""Requests that go directly to a storage process or supervisor, bypassing the log."""

from collections.abc import Callable
from functools import partial
from typing import Any

from crescando.client.futures.promise import resolve, then
from crescando.common.threads import Future
from crescando.composition.backend.catalog import CatalogCache
from crescando.composition.backend.driver import ClientDriver, resolving
from crescando.compute.statement.shape import encode_parameters
from crescando.errors import UnknownTableError
from crescando.roles.client.tracking.records import Completion
from crescando.roles.protocol.messages import Explain, ReadReplica, SizeRequest
from crescando.roles.protocol.requests import Explanation, ReadOutcome, Request
from crescando.types import KeyRange, ProcessId


class OutOfBandRequests:
    """The `OutOfBand` of one session."""

    def __init__(self, driver: ClientDriver, catalog: CatalogCache) -> None:
        self._driver, self._catalog = driver, catalog

    def ask(self, process: ProcessId, make_message: Callable[[int], Any]) -> Future[Any]:
        """Send ``make_message(request_number)`` to a process; the result is its reply."""
        done: Future[Any] = Future()
        start = partial(self._driver.send_to, process, make_message, resolving(done))
        self._driver.schedule(start, done, needs_leader=False)
        return done

    def ask_room(self, process: ProcessId) -> Future[int | None]:
        """Ask a storage process how many more bytes of rows it can hold; None stands for any number."""
        return then(self.ask(process, lambda number: SizeRequest(number, ())), lambda reply: reply.room)

    def read_replica(self, process: ProcessId, key_range: KeyRange, table: str) -> Future[ReadOutcome]:
        """Read one replica's rows of a key range, with all columns."""
        schema = self._catalog.tables.get(table)
        if schema is None:
            raise UnknownTableError(table, tuple(self._catalog.tables))
        columns = tuple(column.id for column in schema.columns)
        done: Future[ReadOutcome] = Future()

        def start() -> None:
            self._driver.send_to(
                process, lambda number: ReadReplica(number, schema.id, key_range, columns), resolving(done)
            )

        self._catalog.schedule_for_table(schema, start, done)
        return done

    def explain(self, request: Request) -> Future[tuple[Explanation, ...]]:
        """Collect the plans of all reachable storage processes, omitting those that fail to reply."""
        done: Future[tuple[Explanation, ...]] = Future()
        replies: list[object] = []
        shape, parameters = request.shape.encode(), encode_parameters(request.shape, request.parameters)

        def start() -> None:
            processes = tuple(self._driver.core.reachable)

            def on_reply(reply: Completion) -> None:
                replies.append(reply.outcome)
                if len(replies) == len(processes):
                    plans = [each for each in replies if isinstance(each, Explanation)]
                    resolve(done, tuple(sorted(plans, key=lambda plan: plan.process)))

            for process in processes:
                self._driver.send_to(process, partial(Explain, shape=shape, parameters=parameters), on_reply)
            if not processes:
                resolve(done, ())

        self._catalog.schedule_for_table(request.schema, start, done)
        return done
