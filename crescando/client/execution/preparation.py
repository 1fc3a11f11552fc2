"""Have storage prepare a write on branches before it is sent; see `engine.scan.branches`.

The write that follows is the same with or without them. A process that fails or stays silent is therefore
skipped.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from crescando.client.execution.backend import Backend
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import Steps
from crescando.common.threads import Future
from crescando.compute.statement.shape import Kind, MergeShape, encode_parameters
from crescando.errors import MEMORY_FULL, ClosedError, MemoryFullError, QueryMemoryError
from crescando.roles.protocol.branches import BranchReply, EncodedStatement, EndPreparation, Estimate, Prepare
from crescando.roles.protocol.requests import BatchStep, Request
from crescando.types import FULL_RING, ProcessId

REPLY_S = 5.0
"""How long to wait for a reply; well below the lease of the other processes."""


class _Round:
    """One request to each of some processes. `done` completes with their replies, or without the overdue."""

    def __init__(self, backend: Backend, processes: Iterable[ProcessId], make: Callable[[int], Any]) -> None:
        self.done = Promise[None]()
        self._asked: dict[ProcessId, Future[BranchReply]] = {
            x: backend.out_of_band.ask(x, make) for x in processes
        }
        if self._asked:
            backend.call_later(REPLY_S, partial(self.done.set_result, None))
        for each in self._asked.values():
            each.add_done_callback(self._on_reply)
        self._on_reply()

    def _on_reply(self, _: object = None) -> None:
        if all(each.done() for each in self._asked.values()):
            self.done.set_result(None)

    @property
    def replies(self) -> dict[ProcessId, BranchReply]:
        return {
            key: each.result() for key, each in self._asked.items() if each.done() and not each.exception()
        }

    @property
    def is_overdue(self) -> bool:
        return not all(each.done() for each in self._asked.values())


class SizeEstimate:
    """Asks the storage processes whether a write is large. The answer is known once `done` completes."""

    def __init__(self, backend: Backend, write: Request) -> None:
        self._round = _Round(backend, backend.responding_storages(), partial(Estimate, write=_encoded(write)))
        self.done = self._round.done

    @property
    def turn(self) -> int | None:
        """The `Prepare.turn` of a large write; None for a small one."""
        large = [each.position for each in self._round.replies.values() if each.state == "unprepared"]
        return max(large, default=0 if self._round.is_overdue else None)

    @property
    def n_rows(self) -> int:
        """The matching rows of the process that has the most."""
        return max((each.n_rows for each in self._round.replies.values()), default=0)

    @property
    def is_large_everywhere(self) -> bool:
        """Whether some process has answered, and all that have would prepare the write."""
        return {each.state for each in self._round.replies.values()} == {"unprepared"}


def can_fork(backend: Backend, tables: Sequence[int]) -> Steps[bool]:
    """Return whether the storage processes can now fork some tables, and merge rows into them."""
    if backend.config.has_lost_table():  # The change of the catalog would wait for its last replica.
        return False
    if tables[0] in backend.long_tables:  # Only an engine with branches reports those.
        return True
    asked = SizeEstimate(backend, Request(MergeShape(Kind.UPDATE, tables[0], 0), (), (FULL_RING,)))
    yield asked.done
    return asked.is_large_everywhere


class Preparation:
    """The branches of one write, which last until `close`."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        self._dispatcher, self._token = dispatcher, b""
        self._processes: Sequence[ProcessId] = ()

    def steps(
        self, writes: Sequence[Request], sent: Request, turn: int | None, check: Callable[[], None]
    ) -> Steps[None]:
        """Wait until some writes of the request `sent` are prepared, or raise if their strings do not fit.

        `check` raises if the caller has given up. A further call brings the same branches up to date.
        """
        backend, self._token = self._dispatcher.backend, self._token or self._dispatcher.nonce()
        if backend.in_flight:
            # A round trip to the leader lets the session's earlier writes arrive.
            yield backend.config.holders()
        processes = self._processes = backend.responding_storages()
        checks = [_encoded(each) for each in sent.steps if each.shape.kind is Kind.READ]
        poll = partial(Prepare, token=self._token)
        request = partial(
            poll, writes=tuple(map(_encoded, writes)), check=next(iter(checks), None), turn=turn
        )
        observer = self._dispatcher.root.preparation_observer
        ready: set[ProcessId] = set()
        while True:
            asked = _Round(backend, processes, request)
            yield asked.done
            check()
            replies = asked.replies
            for process, reply in replies.items():
                _raise_refusal(writes[0], process, reply)
            ready.update(process for process, each in replies.items() if each.state == "ready")
            if ready.issuperset(replies):
                break
            if observer is not None:
                unready = [each for process, each in replies.items() if process not in ready]
                share_done = min(each.share_done for each in unready)
                observer.on_progress(share_done, is_waiting=any(each.is_waiting for each in unready))
            # Those that are ready are asked too, so that they keep up with other writes.
            processes, request = list(replies), poll
        if observer is not None:
            observer.on_prepared()
            check()

    def close(self) -> None:
        """Free the branches that no write has used."""
        with suppress(ClosedError):
            for process in self._processes:
                self._dispatcher.backend.out_of_band.ask(process, partial(EndPreparation, token=self._token))
        self._token, self._processes = b"", ()


def _encoded(statement: Request | BatchStep) -> EncodedStatement:
    return statement.shape.encode(), encode_parameters(statement.shape, statement.parameters)


def _raise_refusal(write: Request, process: ProcessId, reply: BranchReply) -> None:
    assert write.schema is not None
    is_merge = type(write.shape) is MergeShape
    subject = f"the {'write to' if is_merge else 'update of'} table {write.schema.name!r}"
    if reply.state == "full":
        raise MemoryFullError(
            f"{MEMORY_FULL}: {subject} {reply.reason} ({process}); update fewer rows, assign shorter "
            "values, or raise CRESCANDO_MEMORY or storage.memory_bytes"
        )
    if reply.state == "exhausted":
        raise QueryMemoryError(f"{subject} had no effect, since {process} lacks the memory: {reply.reason}")
