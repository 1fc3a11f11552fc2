"""The life cycle of a node. This module performs no I/O; ``docs/reference/failures.md`` has the diagram."""

import threading
from collections.abc import Callable, Mapping, Set
from typing import NamedTuple

from crescando.roles.protocol.discovery import NodeState

_MEMBER = {NodeState.STANDBY, NodeState.CATCHING_UP, NodeState.SERVING}
_ENDING = {NodeState.DRAINING, NodeState.OUT}

TRANSITIONS: Mapping[NodeState, Set[NodeState]] = {
    NodeState.STARTING: {NodeState.RECOVERING, *_MEMBER, *_ENDING},
    NodeState.RECOVERING: {NodeState.STARTING, *_ENDING},
    **{each: {NodeState.RECOVERING, *_MEMBER, *_ENDING} - {each} for each in _MEMBER},
    NodeState.DRAINING: {NodeState.OUT},
    NodeState.OUT: {NodeState.STARTING},
}
"""The states that may follow each state."""


class Condition(NamedTuple):
    """A node's state, and why it is not yet safe to stop another node; no `obstacle` means ready."""

    state: NodeState
    obstacle: str = ""


class LifeCycle:
    """The state of one node. Any thread may use it.

    A change that `TRANSITIONS` lacks raises `RuntimeError`. After `drain` or `exit`, the reports of a start
    that is still in progress are ignored.
    """

    def __init__(self) -> None:
        self.exit_reason = ""
        self._condition = Condition(NodeState.STARTING, "it is starting")
        self._observe: Callable[[], Condition] | None = None
        self._is_ending = False
        self._lock = threading.RLock()

    @property
    def condition(self) -> Condition:
        with self._lock:
            if self._observe is not None:
                self._enter(self._observe())
            return self._condition

    def wait(self, reason: str) -> None:
        """Wait for other nodes, or for an operator."""
        self._report(Condition(NodeState.STARTING, reason))

    def recover(self, progress: str) -> None:
        """Read stored rows, alone or with the whole cluster."""
        self._report(Condition(NodeState.RECOVERING, progress))

    def stay_out(self, reason: str) -> None:
        """Stay away from a running cluster, for a fault of this node."""
        self._report(Condition(NodeState.OUT, reason))

    def retry(self) -> None:
        """Begin another attempt to start, if the node has stayed out."""
        with self._lock:
            if self.condition.state is NodeState.OUT:
                self.wait("it is starting")

    def run(self, observe: Callable[[], Condition]) -> None:
        """Follow a new process, whose state depends on the Config and the router group."""
        with self._lock:
            self.wait("it is starting")
            if not self._is_ending:
                self._observe = observe

    def drain(self) -> None:
        """Begin an orderly stop."""
        with self._lock:
            if self.condition.state is not NodeState.OUT:
                self._report(Condition(NodeState.DRAINING, "stopping"))
            self._is_ending = True

    def exit(self, reason: str) -> None:
        """End by itself; the first reason is kept."""
        with self._lock:
            self.exit_reason = self.exit_reason or reason
            self._enter(Condition(NodeState.OUT, f"stopped: {self.exit_reason}"))
            self._observe, self._is_ending = None, True

    def _report(self, condition: Condition) -> None:
        with self._lock:
            if not self._is_ending:
                self._enter(condition)
                self._observe = None

    def _enter(self, condition: Condition) -> None:
        old, new = self._condition.state, condition.state
        if new is not old and new not in TRANSITIONS[old]:
            raise RuntimeError(f"a node cannot change from {old} to {new}")
        self._condition = condition
