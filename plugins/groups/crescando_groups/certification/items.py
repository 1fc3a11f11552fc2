"""The application's interface to a certification protocol."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from concurrent.futures import Future
from itertools import count
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

from crescando.errors import ClosedError, ConflictError, DeadlineError, SpecError
from crescando_groups.certification.payloads import Commit, Outcome, Read, Value, decode_reply
from crescando_groups.certification.replica import Replica
from crescando_groups.context import encode
from crescando_groups.contract import Message

if TYPE_CHECKING:
    from crescando_groups.group import Group

_log = logging.getLogger(__name__)


class Items:
    """Runs transactions through one member. It is thread-safe and works until the member is closed.

    Create exactly one for every member, including those that run no transactions: its thread consumes the
    member's deliveries, which would otherwise apply backpressure to the senders.

    Parameters
    ----------
    group : Group
        A member that uses a certification protocol.
    on_commit : callable, optional
        Receives each committed transaction's writes to this member's items, in commit order. It runs on
        the delivery thread, so it must not use transactions. Its exceptions are logged.
    timeout_s : float or None
        The longest wait for flow control, and then for a reply.
    """

    def __init__(
        self,
        group: Group,
        *,
        on_commit: Callable[[dict[str, bytes | None]], object] | None = None,
        timeout_s: float | None = 30.0,
    ) -> None:
        if not group.call(lambda protocol: isinstance(protocol, Replica)):
            raise SpecError(
                f"protocol {group.protocol!r} does not certify transactions; use e.g. 'certify-genuine'"
            )
        self._group, self._on_commit, self._timeout_s = group, on_commit, timeout_s
        self._tokens = count()
        self._replies: dict[int, Future[Value | Outcome]] = {}
        threading.Thread(target=self._receive, name=f"crescando-items-{group.me}", daemon=True).start()

    def begin(self) -> Transaction:
        """Start a transaction."""
        return Transaction(self)

    def _request(self, build: Callable[[int], Read | Commit], action: str) -> Any:
        token = next(self._tokens)
        reply = self._replies[token] = Future()
        try:
            self._group.send(encode(build(token)), timeout_s=self._timeout_s)
            return reply.result(self._timeout_s)
        except TimeoutError:
            raise DeadlineError(f"member {self._group.me!r} timed out {action}") from None
        finally:
            del self._replies[token]

    def _receive(self) -> None:
        try:
            while isinstance(message := self._group.poll(None), Message):
                reply = decode_reply(message.payload)
                if isinstance(reply, Outcome) and reply.writes and self._on_commit is not None:
                    try:
                        self._on_commit(reply.writes)
                    except Exception:  # noqa: BLE001 - deliveries must continue
                        _log.exception("the on_commit callback of member %r failed", self._group.me)
                if reply.token is not None and (future := self._replies.get(reply.token)):
                    future.set_result(reply)
        except ClosedError as error:
            for future in self._replies.copy().values():
                if not future.done():
                    future.set_exception(error)


class Transaction:
    """An optimistic transaction, for one thread. A ``with`` block commits it unless the block raises.

    Reads take no locks and are validated by `commit`, so a transaction that will conflict may see values
    from different points in time.
    """

    def __init__(self, items: Items) -> None:
        self._items = items
        self._reads: dict[str, Value] = {}
        self._writes: dict[str, bytes | None] = {}
        self._is_open = True

    def read(self, item: str) -> bytes | None:
        """Return an item's value, or None if it has none. Reads are repeatable and see own writes."""
        self._check(item)
        if item in self._writes:
            return self._writes[item]
        if item not in self._reads:
            self._reads[item] = self._items._request(lambda token: Read(token, item), f"reading {item!r}")
        return self._reads[item].value

    def write(self, item: str, value: bytes | None) -> None:
        """Set an item's value at commit; None deletes it."""
        self._check(item)
        if not isinstance(value, bytes | None):
            raise SpecError(f"the value of item {item!r} must be bytes or None, not {type(value).__name__}")
        self._writes[item] = value

    def commit(self) -> None:
        """Certify the transaction and end it.

        Raises
        ------
        ConflictError
            If an item that it read has changed. Nothing was written; run the transaction again.
        DeadlineError
            On timeout. The transaction may still commit, unless ``applied`` is ``"no"``.
        """
        self._check()
        self._is_open = False
        versions = {item: read.version for item, read in self._reads.items()}
        outcome = self._items._request(
            lambda token: Commit(token, versions, self._writes),
            "waiting for a commit, which may still happen",
        )
        if not outcome.is_committed:
            raise ConflictError("another transaction changed an item that this one read; run it again")

    def rollback(self) -> None:
        """End the transaction without effect."""
        self._is_open = False

    def _check(self, item: str = "") -> None:
        if not self._is_open:
            raise ClosedError("the transaction has ended; begin a new one")
        if not isinstance(item, str):
            raise SpecError(f"an item name must be a string, not {item!r}")

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if kind is None and self._is_open:
            self.commit()
        self.rollback()
