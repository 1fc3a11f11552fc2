"""What the users of a client ask for, before it is in a submission: alone, or together.

Rules of the file: what was asked for together stays together as long as it is looked at as a whole; so
does what many asked for in one turn of their loop.

Which write of its session a read outside the order must see.

What a client process tells the one who asked it for something.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Any, Literal

import msgspec

from crescando.engine.statement.shape import Kind
from crescando.protocol.requests import Alike, Isolation, ReadOutcome, Request, WriteOutcome


class Completion(msgspec.Struct, frozen=True, gc=False):
    """The failure of a data operation, or the end of any other request.

    Data operations that succeed are reported in batches, as `Stable` and `Executed`. Only `one_by_one` turns
    those into completions, for the simulator.

    Attributes
    ----------
    token : int
        The caller's identifier for the request.
    is_stable : bool
        Whether this only reports that the request is stable.
    outcome : object
        The reply, such as the leader's `ConfigState`.
    error : Exception or None
    """

    token: int
    is_stable: bool = False
    outcome: Any = None
    error: Exception | None = None


class Stable(msgspec.Struct, frozen=True, gc=False):
    """Some data operations, one at least, are stable."""

    tokens: Sequence[int]


class Executed(msgspec.Struct, frozen=True, gc=False):
    """Some data operations, one at least, have their outcomes."""

    tokens: Sequence[int]
    outcomes: Sequence[ReadOutcome | WriteOutcome]


Told = Completion | Stable | Executed


def one_by_one(told: Iterable[Told]) -> Iterator[Completion]:
    """Give what was told of many, each as if it had been alone."""
    for each in told:
        if isinstance(each, Completion):
            yield each
        elif isinstance(each, Stable):
            for token in each.tokens:
                yield Completion(token, is_stable=True)
        else:
            for token, outcome in zip(each.tokens, each.outcomes, strict=True):
                yield Completion(token, outcome=outcome)


@dataclass(slots=True, eq=False)
class Behind:
    """The place of reads among the writes of their session.

    Attributes
    ----------
    written : int or None
        The number of the last write that the session had asked for before; 0 without one,
        None until it has a number.
    """

    written: int | None


Waiting = tuple[int, Request]
"""One operation of a batch: its token and its request."""

Route = Isolation | Literal["load"]
"""How a request reaches the storage processes: as its isolation level says, or as a step of a load."""


class Asked(msgspec.Struct, frozen=True, gc=False, eq=False):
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
    def of_one(token: int, request: Request) -> Asked:
        """Return the batch that holds one operation."""
        return Asked((token,), (request,))

    def each(self) -> list[Waiting]:
        """Return the operations as (token, request) pairs."""
        return list(zip(self.tokens, self.requests, strict=True))

    def n_reads(self) -> int:
        """Return the number of reads."""
        requests = self.requests
        if type(requests) is Alike:
            return len(requests) if requests.shape.kind is Kind.READ else 0
        return [request.shape.kind for request in requests].count(Kind.READ)

    def split_by_route(self) -> list[tuple[Route, Asked]]:
        """Split the batch, in order, wherever the route changes."""
        requests = self.requests
        if type(requests) is Alike:
            return [(requests.isolation, self)]
        routes: list[Route] = [request.isolation if request.load is None else "load" for request in requests]
        if routes.count(routes[0]) == len(routes):
            return [(routes[0], self)]
        parts, stop = [], 0
        for route, group in groupby(routes):
            start, stop = stop, stop + len(list(group))
            parts.append((route, Asked(self.tokens[start:stop], requests[start:stop])))
        return parts
