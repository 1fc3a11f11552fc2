"""The outcome of each demo operation, as recorded by an agent for the checker."""

from dataclasses import dataclass
from typing import Any

from crescando.tools.demo.operations import Operation


@dataclass(frozen=True, slots=True)
class ReadResult:
    """A read's log position and its `crescando.Answer`."""

    position: int
    answer: Any


@dataclass(frozen=True, slots=True)
class WriteCounts:
    """An acknowledged write's log position and row count."""

    position: int
    affected: int


@dataclass(frozen=True, slots=True)
class FailedWrite:
    """A write that had no effect, because it rejected some rows. Its error reports no log position."""

    rejected: int


@dataclass(frozen=True, slots=True)
class NoResult:
    """An operation whose outcome is unknown."""

    reason: str


@dataclass(frozen=True, slots=True)
class OperationRecord:
    """One operation and its outcome.

    Attributes
    ----------
    sequence : int
        Index in the agent's submission order. A retried read has the index of its last submission.
    latency_s : float
        Time from the first submission until the agent collected the outcome.
    """

    agent: int
    sequence: int
    operation: Operation
    outcome: ReadResult | WriteCounts | FailedWrite | NoResult
    latency_s: float
    n_attempts: int = 1

    @property
    def position(self) -> int | None:
        """The operation's log position, or None if it has no result."""
        return None if isinstance(self.outcome, FailedWrite | NoResult) else self.outcome.position
