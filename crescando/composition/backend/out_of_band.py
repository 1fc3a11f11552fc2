"""Requests that go directly to a storage process or supervisor, bypassing the log."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from crescando.client.futures.promise import resolve, then
from crescando.common.threads import Future
from crescando.composition.backend.catalog import CatalogRequests
from crescando.composition.backend.driver import resolving
from crescando.compute.statement.shape import encode_parameters
from crescando.engine.table_profiles import TableProfile
from crescando.errors import UnknownTableError
from crescando.roles.client.tracking.records import Completion
from crescando.roles.protocol.messages import Explain, PinRequest, ReadReplica, SizeRequest
from crescando.roles.protocol.pins import PinCommand, PinResponse
from crescando.roles.protocol.requests import Explanation, ReadOutcome, Request
from crescando.routing.tables import TableConfig
from crescando.types import KeyRange, ProcessId


class OutOfBandRequests(CatalogRequests):
    """The backend's methods that address individual processes."""

    def ask(self, process: ProcessId, make_message: Callable[[int], Any]) -> Future[Any]:
        """Send ``make_message(request_number)`` to a process; the result is its reply."""
        done: Future[Any] = Future()
        start = partial(self._send_to, process, make_message, resolving(done))
        self._schedule(start, done, needs_leader=False)
        return done

    @property
    def long_tables(self) -> Mapping[int, TableProfile]:
        """What the storage processes have reported of their long tables, by id."""
        return self.core.long_tables

    def responding_storages(self) -> list[ProcessId]:
        """Return the storage processes that are connected and not silent."""
        return [each for each in tuple(self.core.reachable) if not self.is_silent(each)]

    def has_lost_table(self) -> bool:
        """Return whether a table that a routing plug-in has placed has no responding replica."""
        config, responding = self.core.config_cache.config, set(self.responding_storages())
        if not isinstance(config, TableConfig):
            return False
        return any(responding.isdisjoint(each.owners) for each in config.replica_sets())

    def ask_pinned(self, process: ProcessId, request: PinCommand) -> Future[PinResponse]:
        """Send a storage process a request about a pinned snapshot."""
        return then(self.ask(process, lambda number: PinRequest(number, request)), lambda reply: reply.answer)

    def ask_room(self, process: ProcessId) -> Future[int | None]:
        """Ask a storage process how many more bytes of rows it can hold; None stands for any number."""
        return then(self.ask(process, lambda number: SizeRequest(number, ())), lambda reply: reply.room)

    def read_replica(self, process: ProcessId, key_range: KeyRange, table: str) -> Future[ReadOutcome]:
        """Read one replica's rows of a key range, with all columns."""
        schema = self._tables.get(table)
        if schema is None:
            raise UnknownTableError(table, tuple(self._tables))
        columns = tuple(column.id for column in schema.columns)
        done: Future[ReadOutcome] = Future()

        def start() -> None:
            self._send_to(
                process, lambda number: ReadReplica(number, schema.id, key_range, columns), resolving(done)
            )

        self._schedule_for_table(schema, start, done)
        return done

    def explain(self, request: Request) -> Future[tuple[Explanation, ...]]:
        """Collect the plans of all reachable storage processes, omitting those that fail to reply."""
        done: Future[tuple[Explanation, ...]] = Future()
        replies: list[object] = []
        shape, parameters = request.shape.encode(), encode_parameters(request.shape, request.parameters)

        def start() -> None:
            processes = tuple(self.core.reachable)

            def on_reply(reply: Completion) -> None:
                replies.append(reply.outcome)
                if len(replies) == len(processes):
                    plans = [each for each in replies if isinstance(each, Explanation)]
                    resolve(done, tuple(sorted(plans, key=lambda plan: plan.process)))

            for process in processes:
                self._send_to(process, partial(Explain, shape=shape, parameters=parameters), on_reply)
            if not processes:
                resolve(done, ())

        self._schedule_for_table(request.schema, start, done)
        return done
