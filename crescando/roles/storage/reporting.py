"""Send results from a storage process to its clients, and answer their inquiries about missing ones.

Write outcomes are also cached (`outcome_cache`). Results for a disconnected client are dropped; it inquires
after reconnecting.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any

import msgspec

from crescando.engine.base import Failed, Results
from crescando.engine.write_results import Written
from crescando.roles.limits import StorageLimits
from crescando.roles.protocol.messages import Attach, Inquire, OutcomesAck, PageCredit
from crescando.roles.protocol.migration import RetainedOutcomes
from crescando.roles.storage.outbox import ResultOutbox, n_outcomes, numbers_of
from crescando.roles.storage.outcome_cache import SLICE, SLICE_BYTES, OutcomeCache, OutcomeCaches
from crescando.types import ProcessId, Scope

FAILED_MAX = 1024
"""Limit on the failed writes whose outcomes are transferred in one message."""


class Reporter:
    """The outboxes and outcome caches of one storage process's clients.

    `executed` is the log position up to which the process has executed all writes.
    """

    def __init__(self, me: ProcessId, limits: StorageLimits, is_member: Callable[[ProcessId], bool]) -> None:
        self.me = me
        self.executed = -1
        self.caches = OutcomeCaches(limits.gone_s, limits.gone_records)
        self._limits = limits
        self._is_member = is_member
        self._clients: dict[ProcessId, ResultOutbox] = {}
        self.to_send: list[tuple[ProcessId, Any]] = []

    def outcome_cache(self, client: ProcessId) -> OutcomeCache:
        """Return a client's outcome cache."""
        found = self.caches.by_client.get(client)
        return self.caches.of(client, is_member=self._is_member(client)) if found is None else found

    def on_message(self, peer: ProcessId, message: Attach | PageCredit | OutcomesAck | Inquire) -> None:
        """Handle a client's attachment, acknowledgement or inquiry."""
        match message:
            case Attach():
                self.on_disconnected(peer)
                self._clients[peer] = ResultOutbox(self._limits.answers_bytes)
            case PageCredit():
                if peer in self._clients:
                    self._send_all(peer, *self._clients[peer].acknowledge(message.pages))
            case OutcomesAck():
                self.outcome_cache(peer).acknowledge(message.upto)
            case Inquire():
                self.to_send.append((peer, self.outcome_cache(peer).answer(message)))

    def on_disconnected(self, client: ProcessId) -> None:
        """Drop a client's outbox and the results queued in it."""
        outbox = self._clients.pop(client, None)
        if outbox is not None:
            self._send_all(client, [], outbox.queued_numbers())

    def cancel(self, client: ProcessId, numbers: set[int]) -> None:
        """Drop the queued pages of cancelled reads."""
        if client in self._clients:
            self._clients[client].cancel(numbers)

    def report(self, results: Sequence[Results]) -> None:
        """Cache write outcomes and send each client its results.

        Clients with the fewest results go first, so that in a shared event loop they do not wait for
        thousands of others.
        """
        if len(results) > 1:
            counts: dict[ProcessId, int] = {}
            for each in results:
                counts[each.to] = counts.get(each.to, 0) + n_outcomes(each)
            results = sorted(results, key=lambda each: counts[each.to])
        for each in results:
            self._report(each)

    def keep_replayed(self, results: Sequence[Results]) -> None:
        """Cache the outcomes of writes replayed on a shadow engine. The current owners report them."""
        for each in results:
            cache = self.outcome_cache(each.to)
            for written in each.written:
                cache.keep_late(written, self._limits.records)

    def outcomes(self, scope: Scope, below: int) -> list[RetainedOutcomes]:
        """Return the outcomes of the writes to a scope before a log position, packed for a range transfer."""
        found = []
        for client, cache in self.caches.items():
            written, failed = cache.export(scope, below)
            found += [RetainedOutcomes(client, tuple(group), ()) for group in _grouped(written)]
            found += [
                RetainedOutcomes(client, (), tuple(failed[start : start + FAILED_MAX]))
                for start in range(0, len(failed), FAILED_MAX)
            ]
        return found

    def keep_transferred(self, outcomes: RetainedOutcomes, now_s: float) -> None:
        """Cache outcomes received in a range transfer."""
        client, limit = outcomes.client, self._limits.records
        cache = self.caches.of_transferred(client, now_s, is_member=self._is_member(client))
        for written in outcomes.written:
            cache.keep_late(written, limit)
        for failed in outcomes.failed:
            if failed.number not in cache.failed:
                cache.keep_failed(failed, limit)

    def fail(self, client: ProcessId, failed: Failed) -> None:
        """Report a failure without caching it."""
        self._send(Results(self.me, client, self.executed, failed=(failed,)))

    def refuse(self, client: ProcessId, failed: Failed) -> None:
        """Cache and report the failure of a write."""
        cache = self.outcome_cache(client)
        cache.scopes.pop(failed.number, None)
        cache.keep_failed(failed, self._limits.records)
        self.fail(client, failed)

    def notify(self, client: ProcessId, message: Any) -> None:
        """Send a message to a client, if it is connected."""
        if client in self._clients:
            self.to_send.append((client, message))

    def notify_all(self, message: Any) -> None:
        """Send a message to every connected client."""
        self.to_send += [(client, message) for client in self._clients]

    def take_to_send(self) -> list[tuple[ProcessId, Any]]:
        to_send, self.to_send = self.to_send, []
        return to_send

    @property
    def unsent_bytes(self) -> int:
        """The size of the pages queued for all clients."""
        return sum(outbox.n_bytes for outbox in self._clients.values())

    @property
    def is_idle(self) -> bool:
        """Whether all clients have acknowledged their pages."""
        return all(outbox.is_idle for outbox in self._clients.values())

    def _report(self, results: Results) -> None:
        cache = self.outcome_cache(results.to)
        limit = self._limits.records
        reported: list[Written] = []
        for written in results.written:
            reported += cache.keep_written(written, limit)
        for failed in results.failed:
            _, is_write = cache.scopes.get(failed.number, ((), False))
            cache.report_all.discard(failed.number)
            if is_write:
                cache.keep_failed(failed, limit)
        self._send(
            msgspec.structs.replace(results, process=self.me, executed=self.executed, written=tuple(reported))
        )

    def _send(self, results: Results) -> None:
        # A disconnected client gets nothing, and inquires later.
        outbox = self._clients.get(results.to)
        if not (results.rows or results.partials or results.failed):
            if results.written and outbox is not None:
                self.to_send.append((results.to, results))
        elif outbox is not None:
            room = self._room() if outbox.is_saturated else 0
            self._send_all(results.to, *outbox.offer(results, room))
        else:
            self._send_all(results.to, [], numbers_of(results))

    def _room(self) -> int:
        """Return the queue space left for all clients. One large result does not take it from the others."""
        largest = max(outbox.exempt_bytes for outbox in self._clients.values())
        return self._limits.answers_total_bytes - self.unsent_bytes + largest

    def _send_all(self, client: ProcessId, to_send: list[Results], ended: list[int]) -> None:
        """Send results, and mark the operations in `ended` as complete."""
        if ended:
            self.outcome_cache(client).remove_pending(ended)
        if client in self._clients:
            self.to_send += [(client, results) for results in to_send]


def _grouped(blocks: Sequence[Written]) -> Iterator[list[Written]]:
    """Group blocks of outcomes into messages of about `SLICE` writes and `SLICE_BYTES`."""
    group: list[Written] = []
    n = n_bytes = 0
    for block in blocks:
        if group and (n + len(block) > SLICE or n_bytes + block.n_bytes > SLICE_BYTES):
            yield group
            group, n, n_bytes = [], 0, 0
        group.append(block)
        n += len(block)
        n_bytes += block.n_bytes
    if group:
        yield group
