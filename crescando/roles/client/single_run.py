"""A client that stays within one run of a cluster, and hands its unsent work to the client that replaces it.

A restarted cluster reuses addresses, process names and ballots, but knows no earlier client. A client that
has joined therefore never follows a leader without a record of it, and cannot retransmit into another run.
"""

from collections.abc import Callable, Sequence
from typing import Any

from crescando.engine.write_results import Written
from crescando.errors import ConflictError, CountUnknownError, NoQuorumError, OperationError, RefusedError
from crescando.roles.client.core import Client
from crescando.roles.client.tracking.in_flight import InFlight
from crescando.roles.client.tracking.records import Completion, ExecutedBatch, StableBatch
from crescando.roles.protocol.commits import CONFLICT_MESSAGE
from crescando.roles.protocol.requests import ReadInterruptedError, Request
from crescando.routing.base import ExpelledEvent
from crescando.routing.ecast.messages import RouterWelcome
from crescando.types import ProcessId

Unsent = tuple[int, Request | None]
"""The token of work that has had no effect, and its request if it is a data operation."""

FindLogged = Callable[[ProcessId, int, int], Sequence[Written | int] | None]
"""See `composition.durability.receipts.Outcomes.of`."""


class SingleRunClient(Client):
    """A `Client` that must be given no operation before `confirm_join`.

    Attributes
    ----------
    is_joined : bool
        Whether its join is known to be in the log.
    is_disowned : bool
        Whether the last leader had no record of it.
    """

    def __init__(self, me: ProcessId, **arguments: Any) -> None:
        super().__init__(me, **arguments)
        self.is_joined = False
        self.is_disowned = False
        self.joined_position = -1
        self._unsent: list[Unsent] = []
        self._in_doubt: dict[int, InFlight | int] = {}
        """By number, the operations and the tokens of configuration messages that await `resolve`."""

    @property
    def is_idle(self) -> bool:
        """Whether no operation or configuration message awaits its outcome."""
        return not (self.n_in_flight or self._configs or self._in_doubt)

    @property
    def has_direct_reads(self) -> bool:
        """Whether a read that bypasses the log awaits its outcome."""
        return len(self._direct) > 0

    def quorum_error(self, *, if_unreachable: bool) -> NoQuorumError | None:
        """Return the error for a lost quorum; with no router connected, only if `if_unreachable`."""
        return self._quorum.quorum_error if if_unreachable or self._quorum.is_connected else None

    def confirm_join(self, seen: int) -> None:
        """Record that the join is in the log; no read will see a state before position `seen`."""
        self.is_joined = True
        self._seen = max(self._seen, seen)

    def take_unsent(self) -> list[Unsent]:
        """Return, in submission order, the work that had no effect and that a successor may send."""
        unsent, self._unsent = self._unsent, []
        return unsent

    def on_message(self, peer: ProcessId, message: Any, now_s: float) -> None:
        if type(message) is RouterWelcome and message.is_leader:
            self.is_disowned = not message.learned and (self.is_joined or self.multicast.acknowledged > 0)
            if self.is_disowned:
                # A new leader may only be catching up; the next connection asks again.
                self._out.reset.append(peer)
                self.multicast.on_disconnected(peer, now_s)
                return
        super().on_message(peer, message, now_s)

    def interrupt(self, reason: str, is_concurrent: Callable[[int], bool]) -> None:
        """Close, but leave the unanswered messages to `resolve`.

        A read can be repeated after later writes if its token `is_concurrent`.
        """
        self._in_doubt |= dict(self._configs.take_above(0))
        for operation in list(self._operations.values()):
            token, number, request = operation.token, operation.number, operation.request
            del self._operations[number]
            if operation.is_read and (
                is_concurrent(token) or not self.writes.may_change(token, number, request)
            ):
                self._unsent.append((token, request))
            else:
                self._in_doubt[number] = operation
        self.close(reason)

    def resolve(self, find_logged: FindLogged, refusal: OperationError | None) -> None:
        """Complete the interrupted messages that the log has, and count the others as unsent.

        With a `refusal`, the other writes and changes fail with that instead.
        """
        in_doubt, self._in_doubt = self._in_doubt, {}
        if not in_doubt:
            return
        if (receipts := find_logged(self.me, self.joined_position, min(in_doubt))) is None:
            self._events += map(self._unknown, in_doubt.values())
            return
        logged, last_write = {each for each in receipts if isinstance(each, int)}, 0
        for written in (each for each in receipts if isinstance(each, Written)):
            for report in written.reports():
                logged.add(report.number)
                last_write = max(last_write, report.number)
                if isinstance(operation := in_doubt.get(report.number), InFlight):
                    operation.add_counts(report, written.arcs)
        for number, message in sorted(in_doubt.items()):
            if refusal and isinstance(message, InFlight) and not (message.is_read or number in logged):
                self._events.append(Completion(message.token, error=refusal))
            elif isinstance(message, InFlight):
                self._resolve(message, is_logged=number in logged, is_overtaken=number < last_write)
            elif number in logged:
                self._events.append(Completion(message, is_stable=True))
            elif refusal and self.is_joined:
                self._events.append(Completion(message, error=refusal))
            else:
                self._unsent.append((message, None))

    def _resolve(self, operation: InFlight, *, is_logged: bool, is_overtaken: bool) -> None:
        token, request, reason = operation.token, operation.request, self._closed
        error: Exception
        if request.load is not None and not (is_logged and request.is_config):
            error = RefusedError(f"{reason}; repeat this step of the load")
        elif is_logged and not operation.missing:
            self._events += StableBatch((token,)), ExecutedBatch((token,), (operation.outcome(),))
            return
        elif is_logged:
            error = CountUnknownError(reason)
        elif not is_overtaken:
            self._unsent.append((token, request))
            return
        elif operation.is_read:
            error = ReadInterruptedError(f"{reason}; retry the read")
        elif request.entry and request.steps:  # Storage has aborted this commit.
            error = ConflictError(CONFLICT_MESSAGE)
        else:
            error = RefusedError(f"{reason}, and this write had no effect; repeat it")
        self._events.append(Completion(token, error=error))

    def _unknown(self, message: InFlight | int) -> Completion:
        error = OperationError(f"{self._closed}; it is unknown whether the operation took effect")
        if isinstance(message, int):
            return Completion(message, error=error)
        if message.is_read:
            error = ReadInterruptedError(f"{self._closed}; retry the read")
        return Completion(message.token, error=error)

    def close(self, reason: str) -> None:
        """Complete everything with what is known now."""
        self._closed = reason
        self._release(reason)
        for operation in list(self._operations.values()):
            if operation.is_read:
                self._fail(operation, ReadInterruptedError(f"{reason}; retry the read"))
            elif operation.is_stable:
                self._fail(operation, CountUnknownError(reason))
        self._fail_unstable(reason, self.multicast.next_number)
        for peer in (*self.reachable, *self.supers):
            self._events += self._replicas.fail_all(peer, "disconnected before responding")

    def _on_expelled(self, event: ExpelledEvent, now_s: float) -> None:
        # Unless the routers have forgotten this client, nothing above `learned` ever enters the log.
        if event.learned >= max(1, self.multicast.acknowledged):
            void: dict[int, Unsent] = {
                number: (token, None) for number, token in self._configs.take_above(event.learned)
            }
            for number in [each for each in self._operations if each > event.learned]:
                operation = self._operations[number]
                if operation.request.load is None:
                    void[number] = operation.token, operation.request
                    del self._operations[number]
            self._unsent += [void[number] for number in sorted(void)]
        self._release("the session was expelled from the cluster")
        super()._on_expelled(event, now_s)

    def _release(self, reason: str) -> None:
        """Abandon every request that has no message number."""
        load_steps = self._uploader.take_all()
        for token, request in self._requests.take_all():
            if request.load is None:
                self._unsent.append((token, request))
            else:
                load_steps.append(token)
        self._unsent += [(token, None) for token in self._configs.take_queries()]
        # Their bytes were uploaded under this client's name.
        self._end_unsent(load_steps, RefusedError(f"{reason}; repeat this step of the load"))
        self._end_unsent(self._direct.take_all(), ReadInterruptedError(f"{reason}; retry the read"))
