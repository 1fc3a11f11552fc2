"""The life cycle of a node. This module performs no I/O; ``docs/guides/failures.md`` has the diagram.

`LifeCycle` holds the states that only the node knows. Those of a running process follow from the Config and
the router group, and are not stored again: `monitor.readiness` derives them.
"""

from __future__ import annotations

from typing import NamedTuple

from crescando.protocol.discovery import NodeState


class Condition(NamedTuple):
    """A node's state, and why it is not yet safe to stop another node; no `obstacle` means ready."""

    state: NodeState
    obstacle: str = ""


class LifeCycle:
    """The transitions of one node. Any thread may read `condition`."""

    def __init__(self) -> None:
        self.exit_reason = ""
        self._is_draining = False
        self._waiting: Condition | None = Condition(NodeState.STARTING, "it is starting")

    @property
    def condition(self) -> Condition | None:
        """None while the node's process runs. No transition undoes `drain` or `exit`."""
        if self._is_draining:
            return Condition(NodeState.DRAINING, "stopping")
        if self.exit_reason:
            return Condition(NodeState.OUT, f"stopped: {self.exit_reason}")
        return self._waiting

    @property
    def is_recovering(self) -> bool:
        return self._waiting is not None and self._waiting.state is NodeState.RECOVERING

    def wait(self, reason: str) -> None:
        """Wait for other nodes, or for an operator."""
        self._waiting = Condition(NodeState.STARTING, reason)

    def recover(self, progress: str) -> None:
        """Read stored rows, alone or with the whole cluster."""
        self._waiting = Condition(NodeState.RECOVERING, progress)

    def stay_out(self, reason: str) -> None:
        """Stay away from a running cluster, for a fault of this node."""
        self._waiting = Condition(NodeState.OUT, reason)

    def run(self) -> None:
        self._waiting = None

    def drain(self) -> None:
        """Begin an orderly stop."""
        self._is_draining = True

    def exit(self, reason: str) -> None:
        """End by itself; the first reason is kept."""
        self.exit_reason = self.exit_reason or reason
