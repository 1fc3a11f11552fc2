"""What the users of a client ask for, before it is in a submission: alone, or together.

Rules of the file: what was asked for together stays together as long as it is looked at as a whole; so
does what many asked for in one turn of their loop.

Which write of its session a read outside the order must see.

What a client process tells the one who asked it for something.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import msgspec

from crescando.protocol.requests import ReadOutcome, Request, WriteOutcome


class Completion(msgspec.Struct, frozen=True, gc=False):
    """Something a user waits for has happened.

    Attributes
    ----------
    token : int
        What the user called it.
    is_stable : bool
        True if this tells only that the operation is stable.
    outcome : ReadOutcome, WriteOutcome, or what was answered
        Of a data operation; of a question, the answer: a `ConfigState` from the router that leads.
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
"""A request, and what the user calls it."""


class Asked(msgspec.Struct, frozen=True, gc=False, eq=False):
    """Requests that were asked for together, and what the user calls each."""

    tokens: Sequence[int]
    requests: Sequence[Request]

    def __len__(self) -> int:
        return len(self.tokens)

    def each(self) -> list[Waiting]:
        """Give them one by one."""
        return list(zip(self.tokens, self.requests, strict=True))


def n_requests(asked: Waiting | Asked) -> int:
    """Give how many requests there are."""
    return len(asked.tokens) if isinstance(asked, Asked) else 1
