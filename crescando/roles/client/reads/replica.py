"""Track a client's out-of-band requests to one named process. They are never retried."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import get_args

from crescando.errors import CrescandoError
from crescando.protocol.messages import Explains, PinAnswered, Retires, Watched, Weighs
from crescando.protocol.migration import CopiesTold
from crescando.protocol.requests import Groups, Piece, ReadInParts
from crescando.roles.client.tracking.records import Completion
from crescando.types import Position, ProcessId

Answer = CopiesTold | Explains | PinAnswered | Retires | Watched | Weighs
"""The replies to requests other than `ReadReplica`, whose rows arrive as `Results`."""

ANSWERS = get_args(Answer)


def no_session(token: int, process: ProcessId) -> Completion:
    """Return the failure of a request to a process that is not connected."""
    return Completion(token, error=CrescandoError(f"no connection to {process}; it may have failed"))


class ReplicaReads:
    """One client's pending requests to single processes. Results carry the negated request number."""

    def __init__(self, numbers: Iterator[int]) -> None:
        self._numbers = numbers
        self._open: dict[int, tuple[int, ProcessId]] = {}

    def __len__(self) -> int:
        return len(self._open)

    def ask(self, token: int, process: ProcessId) -> int:
        """Register a request and return its number."""
        request = next(self._numbers)
        self._open[request] = (token, process)
        return request

    def answered(self, message: Answer) -> list[Completion]:
        """Return the completion of the request that a reply answers, if it is still pending."""
        token = self.take(-message.request)
        outcome = message.explanation if isinstance(message, Explains) else message
        return [] if token is None else [Completion(token, outcome=outcome)]

    def is_open(self, number: int) -> bool:
        """Return whether a result's number belongs to a pending request."""
        return -number in self._open

    def complete(self, number: int, at: int, whole: Sequence[Piece | Groups]) -> Completion:
        """Return the completion of a replica read whose pages have all arrived."""
        token, _ = self._open.pop(-number)
        pieces = tuple(piece for piece in whole if isinstance(piece, Piece))
        return Completion(token, outcome=ReadInParts(Position(at), pieces))

    def take(self, number: int) -> int | None:
        """Forget the request to which a result's number belongs, if any, and return its token."""
        return self._open.pop(-number, (None, None))[0]

    def end(self, process: ProcessId, reason: str) -> list[Completion]:
        """Fail all pending requests to a process."""
        ended = [request for request, (_, asked) in self._open.items() if asked == process]
        error = CrescandoError(f"{process} {reason}")
        return [Completion(self._open.pop(request)[0], error=error) for request in ended]
