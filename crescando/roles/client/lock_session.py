"""Carry a client's messages to the lock manager, and begin a new session with each leader."""

from typing import Any, Protocol

from crescando.locking.messages import LockReplies, LockReport, LockRequests
from crescando.types import ProcessId


class LockEndpoint(Protocol):
    """The locks of a client; see `locking.delegate`."""

    @property
    def needs_report(self) -> bool:
        """Whether the manager has ended the session."""

    def report(self) -> LockReport:
        """Begin a session."""

    def take_requests(self) -> LockRequests | None:
        """Return what must be sent now, if anything."""


class LockSession:
    """The driver takes the `replies`, and passes them to the endpoint."""

    def __init__(self, endpoint: LockEndpoint) -> None:
        self._endpoint = endpoint
        self.replies: list[LockReplies] = []
        self.is_new = True
        """Set at each welcome by a leader, before which messages may have been lost."""

    def take_messages(self, lead: ProcessId) -> list[tuple[ProcessId, Any]]:
        """Return the messages of a turn. They precede its `Resume`, which shows that no report follows."""
        messages: list[tuple[ProcessId, Any]] = []
        if self.is_new or self._endpoint.needs_report:
            self.is_new = False
            messages.append((lead, self._endpoint.report()))
        if (requests := self._endpoint.take_requests()) is not None:
            messages.append((lead, requests))
        return messages
