"""The interface between a routing plug-in and the ordering simulation.

To test a plug-in with the built-in faults and checkers, write a `Scenario` for it.
"""

import random
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from crescando.routing.base import Config
from crescando.testing.checks.judge import Judge
from crescando.types import KeyRange, MessageKind, ProcessId


@dataclass(frozen=True, slots=True)
class Draft:
    """A message to be sent, before its sender and number are assigned."""

    kind: MessageKind
    table: int
    ranges: tuple[KeyRange, ...]
    payload: bytes


class Scenario(Protocol):
    """A Config under test, with its initial state and workload.

    All randomness must come from the ``rng`` argument, so that a seed reproduces its run.

    Attributes
    ----------
    judge : Judge
        Computes the expected destinations. ``ConfigJudge()`` uses the Config's own methods.
    """

    @property
    def judge(self) -> Judge: ...

    def founders(self, rng: random.Random) -> tuple[ProcessId, ...]:
        """Return the members of the initial Config, at least two."""
        ...

    def genesis(self, rng: random.Random, founders: Sequence[ProcessId]) -> Config:
        """Return the initial Config."""
        ...

    def view(self, config: Config) -> Any:
        """Convert the initial Config to the representation that `judge` uses."""
        ...

    def join(self, process: ProcessId) -> bytes:
        """Return the configuration message that a new process sends first, to join."""
        ...

    def suspect(self, process: ProcessId) -> bytes:
        """Return the configuration message with which a single member declares a process failed."""
        ...

    def draw(self, rng: random.Random, me: ProcessId, processes: Sequence[ProcessId]) -> Draft:
        """Return a random message from `me`. `processes` lists all past and current processes, sorted."""
        ...
