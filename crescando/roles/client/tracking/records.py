"""The values that the driver and the client core exchange: batches of requests in, events out.

Requests that were submitted together, or in one iteration of an event loop, stay in one batch for as long as
possible, and their results are reported in batches too.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from typing import Any, Literal

import msgspec

from crescando.compute.statement.shape import Kind
from crescando.roles.protocol.requests import Isolation, ReadOutcome, Request, RequestBatch, WriteOutcome

_READ = Kind.READ


class Completion(msgspec.Struct, frozen=True, gc=False):
    """The failure of a data operation, or the end of any other request.

    Data operations that succeed are reported as `StableBatch` and `ExecutedBatch`. Only `one_by_one` turns
    those into completions, for the simulator.

    Attributes
    ----------
    token : int
        The caller's identifier for the request.
    is_stable : bool
        Whether this only reports that the request is stable.
    outcome : object
        The reply, such as the leader's `ConfigState`.
    """

    token: int
    is_stable: bool = False
    outcome: Any = None
    error: Exception | None = None


class StableBatch(msgspec.Struct, frozen=True, gc=False):
    """Reports that one or more data operations are stable."""

    tokens: Sequence[int]


class ExecutedBatch(msgspec.Struct, frozen=True, gc=False):
    """Reports the outcomes of one or more data operations."""

    tokens: Sequence[int]
    outcomes: Sequence[ReadOutcome | WriteOutcome]


ClientEvent = Completion | StableBatch | ExecutedBatch


def one_by_one(events: Iterable[ClientEvent]) -> Iterator[Completion]:
    """Split batched events into one completion per operation."""
    for each in events:
        if isinstance(each, Completion):
            yield each
        elif isinstance(each, StableBatch):
            for token in each.tokens:
                yield Completion(token, is_stable=True)
        else:
            for token, outcome in zip(each.tokens, each.outcomes, strict=True):
                yield Completion(token, outcome=outcome)


class WriteBarrier(msgspec.Struct, eq=False):
    """The session's last write before some snapshot or basic reads, which they must see.

    `written` is that write's message number: 0 if there is no such write, and None while it is still queued.
    """

    written: int | None


TokenRequest = tuple[int, Request]
"""One operation of a batch: its token and its request."""

Route = Isolation | Literal["load", "pin"]
"""How a request reaches the storage processes: by its isolation level, as a load step or as a pin's read."""


class TokenBatch(msgspec.Struct, frozen=True, gc=False, eq=False):
    """A non-empty batch of data operations. A single operation is a batch of one.

    Attributes
    ----------
    tokens : sequence of int
        The caller's identifier for each operation, under which its result is reported.
    requests : sequence of Request
    """

    tokens: Sequence[int]
    requests: Sequence[Request]

    def __len__(self) -> int:
        return len(self.tokens)

    @staticmethod
    def of_one(token: int, request: Request) -> TokenBatch:
        """Return the batch that holds one operation."""
        return TokenBatch((token,), (request,))

    def pairs(self) -> list[TokenRequest]:
        """Return the operations as (token, request) pairs."""
        return list(zip(self.tokens, self.requests, strict=True))

    def n_reads(self) -> int:
        """Return the number of reads."""
        requests = self.requests
        if type(requests) is RequestBatch:
            return len(requests) if requests.shape.kind is Kind.READ else 0
        n = 0
        for request in requests:
            n += request.shape.kind is _READ
        return n

    def split_by_route(self) -> list[tuple[Route, TokenBatch]]:
        """Split the batch, in order, wherever the route changes."""
        requests = self.requests
        if type(requests) is RequestBatch:
            return [(requests.isolation, self)]
        for request in requests:
            if request.isolation != "sequential" or request.load is not None or request.pin:
                break
        else:
            return [("sequential", self)]
        routes: list[Route] = [
            "load" if x.load is not None else "pin" if x.pin else x.isolation for x in requests
        ]
        if routes.count(routes[0]) == len(routes):
            return [(routes[0], self)]
        parts, stop = [], 0
        for route, group in groupby(routes):
            start, stop = stop, stop + len(list(group))
            parts.append((route, TokenBatch(self.tokens[start:stop], requests[start:stop])))
        return parts
