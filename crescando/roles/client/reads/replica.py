"""Track a client's out-of-band requests to one named process. They are never retried."""

from collections.abc import Iterator, Sequence
from typing import get_args

from crescando.errors import CrescandoError
from crescando.roles.client.tracking.records import Completion
from crescando.roles.protocol.branches import BranchReply
from crescando.roles.protocol.messages import ExplainReply, PinReply, RetireRefused, SizeReply, WatchReply
from crescando.roles.protocol.migration import ProgressReply
from crescando.roles.protocol.requests import GroupsPage, MultiPartRead, ResultPage
from crescando.roles.protocol.samples import SampleReply
from crescando.roles.protocol.vacuum import VacuumReply
from crescando.types import Position, ProcessId

DirectReply = (
    ProgressReply
    | ExplainReply
    | PinReply
    | RetireRefused
    | WatchReply
    | SizeReply
    | SampleReply
    | VacuumReply
    | BranchReply
)
"""The replies to requests other than `ReadReplica`, whose rows arrive as `Results`."""

DIRECT_REPLIES = get_args(DirectReply)


def not_connected(token: int, process: ProcessId) -> Completion:
    """Return the failure of a request to a process that is not connected."""
    return Completion(token, error=CrescandoError(f"no connection to {process}; it may have failed"))


class ProcessRequests:
    """One client's pending requests to single processes. Results carry the negated request number."""

    def __init__(self, numbers: Iterator[int]) -> None:
        self._numbers = numbers
        self._pending: dict[int, tuple[int, ProcessId]] = {}

    def __len__(self) -> int:
        return len(self._pending)

    @property
    def oldest(self) -> int:
        """The number of the first pending request to a storage process, or 0."""
        return next((number for number, (_, to) in self._pending.items() if to.role == "storage"), 0)

    def register(self, token: int, process: ProcessId) -> int:
        """Register a request and return its number."""
        request = next(self._numbers)
        self._pending[request] = (token, process)
        return request

    def on_reply(self, message: DirectReply) -> list[Completion]:
        """Return the completion of the request that a reply answers, if it is still pending."""
        token = self.take(-message.request)
        outcome = message.explanation if isinstance(message, ExplainReply) else message
        return [] if token is None else [Completion(token, outcome=outcome)]

    def is_pending(self, number: int) -> bool:
        """Return whether a result's number belongs to a pending request."""
        return -number in self._pending

    def complete(self, number: int, position: int, parts: Sequence[ResultPage | GroupsPage]) -> Completion:
        """Return the completion of a replica read whose pages have all arrived."""
        token, _ = self._pending.pop(-number)
        pages = tuple(page for page in parts if isinstance(page, ResultPage))
        return Completion(token, outcome=MultiPartRead(Position(position), pages))

    def take(self, number: int) -> int | None:
        """Forget the request to which a result's number belongs, if any, and return its token."""
        return self._pending.pop(-number, (None, None))[0]

    def fail_all(self, process: ProcessId, reason: str) -> list[Completion]:
        """Fail all pending requests to a process."""
        ended = [request for request, (_, recipient) in self._pending.items() if recipient == process]
        error = CrescandoError(f"{process} {reason}")
        return [Completion(self._pending.pop(request)[0], error=error) for request in ended]
