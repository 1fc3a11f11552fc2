"""Run a quiescent state forward without faults, to check liveness.

An exploration checks only safety. Progress is checked from each quiescent state, by running its processes on
one shared clock for a fixed time.
"""

from collections import deque
from typing import Any

from crescando.process import Output
from crescando.types import ProcessId
from tests.testing.modelcheck.checker.clone import clone
from tests.testing.modelcheck.checker.state import GlobalState, TransitionSystem


class FaultFreeRun:
    """Copies of the running processes of a quiescent state, in which all connections are open.

    `stopped` maps each process that has since stopped itself to its reason.
    """

    def __init__(self, system: TransitionSystem, state: GlobalState) -> None:
        states = [system.turns.states[local] for local in state.local_states if local >= 0]
        running = [
            process for process, local in zip(system.processes, state.local_states, strict=True) if local >= 0
        ]
        self.live: dict[ProcessId, Any] = {
            process: clone(local.subject) for process, local in zip(running, states, strict=True)
        }
        self.stopped: dict[ProcessId, str] = {}
        self.now_s = max((local.now_s for local in states), default=0.0)
        self._wake_at_s = {process: local.wake_at_s for process, local in zip(running, states, strict=True)}
        self._scope = system.scope
        self._sent: deque[tuple[ProcessId, ProcessId, Any]] = deque()

    def advance(self, for_s: float) -> None:
        """Advance time, delivering messages instantly."""
        end_s = self.now_s + for_s
        while True:
            while self._sent:
                sender, receiver, message = self._sent.popleft()
                if receiver in self.live:
                    self.live[receiver].on_message(sender, message, self.now_s)
                    self._flush(receiver)
            due = {process: at_s for process, at_s in self._wake_at_s.items() if at_s is not None}
            process = min(due, key=lambda one: due[one], default=None)
            if process is None or due[process] > end_s:
                return
            self.now_s = max(self.now_s, due[process])
            self._flush(process)

    def _flush(self, process: ProcessId) -> None:
        output: Output = self.live[process].flush(self.now_s)
        self._wake_at_s[process] = output.wake_at_s
        self._sent.extend(
            (process, peer, message)
            for peer, message in output.send
            if peer in self.live and self._scope.are_linked(process, peer)
        )
        if output.stop:
            self.stopped[process] = output.stop
            del self.live[process], self._wake_at_s[process]
            for peer in list(self.live):
                if peer in self.live and self._scope.are_linked(process, peer):
                    self.live[peer].on_disconnected(process, self.now_s)
                    self._flush(peer)
