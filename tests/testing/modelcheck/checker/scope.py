"""The definition of a model-checking scope: its processes, requests, fault budget and invariants.

Safety properties are stated as facts. It is a violation if one key, such as an instance, ballot or position,
is ever assigned two values.
"""

from collections.abc import Callable, Hashable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol

from crescando.process import Output
from crescando.types import ProcessId

Key = tuple[Hashable, ...]
"""The subject of a fact: its kind, followed by identifiers."""

Fact = tuple[Key, Hashable]
"""A key and its only value; another value for the same key is a violation."""

Facts = Mapping[Key, Hashable]


class ExploredProcess(Protocol):
    """The part of `ProcessCore` that the model checker drives."""

    def on_start(self, now_s: float) -> None: ...

    def on_connected(self, peer: ProcessId, now_s: float) -> None: ...

    def on_disconnected(self, peer: ProcessId, now_s: float) -> None: ...

    def on_refused(self, peer: ProcessId, now_s: float) -> None: ...

    def on_message(self, peer: ProcessId, message: Any, now_s: float) -> None: ...

    def flush(self, now_s: float) -> Output: ...


@dataclass(frozen=True, slots=True)
class ExternalRequest:
    """A client or operator request that may arrive at any moment, up to `times` times.

    Attributes
    ----------
    targets : tuple of ProcessId
        The processes that may receive it.
    is_enabled : callable
        Returns whether a process would accept it now.
    apply : callable
        Makes the request, given the process, the number of earlier such requests, and the time.
    """

    name: str
    targets: tuple[ProcessId, ...]
    is_enabled: Callable[[Any], bool]
    apply: Callable[[Any, int, float], None]
    times: int = 1


class ActionBudget(NamedTuple):
    """The remaining number of actions of each kind."""

    wake: int = 0
    pause: int = 0
    crash: int = 0
    restart: int = 0
    reset: int = 0
    lose: int = 0
    start: int = 0


@dataclass(frozen=True, slots=True)
class Observation:
    """What one turn of a process revealed.

    Attributes
    ----------
    demands : tuple of Fact
        Facts that must already hold once `facts` and their consequences have been added.
    faults : tuple of str
        Violations by the turn itself.
    """

    facts: tuple[Fact, ...] = ()
    demands: tuple[Fact, ...] = ()
    faults: tuple[str, ...] = ()


class ModelScope(Protocol):
    """The system to explore, and its invariants."""

    @property
    def processes(self) -> tuple[ProcessId, ...]:
        """All processes, including those that start late."""
        ...

    @property
    def late(self) -> tuple[ProcessId, ...]:
        """The processes that are not started initially."""
        ...

    @property
    def requests(self) -> tuple[ExternalRequest, ...]:
        """The possible external requests."""
        ...

    @property
    def pause_s(self) -> float:
        """The time by which a paused process misses its timer."""
        ...

    @property
    def lossy(self) -> tuple[type[Any], ...]:
        """The message types that may be lost without a connection reset."""
        ...

    def make(self, me: ProcessId) -> ExploredProcess:
        """Create a process in its initial state."""
        ...

    def are_linked(self, a: ProcessId, b: ProcessId) -> bool:
        """Return whether two processes are connected."""
        ...

    def may_wake(self, process: ProcessId) -> bool:
        """Return whether this process's timers may fire."""
        ...

    def may_crash(self, process: ProcessId) -> bool:
        """Return whether this process may crash."""
        ...

    def observe(self, before: Any, after: Any, message: Any, output: Output) -> Observation:
        """Examine one turn. `before` is None at start-up, and `message` is None for other inputs."""
        ...

    def on_lost(self, message: Any) -> Observation:
        """Examine a lost message."""
        ...

    def derive(self, facts: Facts) -> Iterable[Fact]:
        """Return the facts that follow from the given ones."""
        ...

    def at_rest(self, live: Mapping[ProcessId, Any], facts: Facts) -> Iterable[str]:
        """Return the violations of a quiescent state: all messages delivered and all connections open."""
        ...
