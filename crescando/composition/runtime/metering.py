"""Measure a node's CPU time by layer.

It uses per-thread CPU time, which excludes waiting for a CPU or the GIL. Cores read no clock, so their
methods are wrapped from outside. Metering is optional, because two clock readings cost as much as a short
message.
"""

from collections.abc import Callable
from time import process_time_ns, thread_time_ns
from typing import Any

INPUTS = ("on_start", "on_connected", "on_disconnected", "on_refused", "on_message", "on_executed", "flush")
"""The methods of a process core. A multicast has some of them, and `take_events`."""

_NS_PER_MS = 1_000_000


class Meter:
    """Counts the CPU time of the processes in one event loop.

    All time that the loop's thread spends outside the instrumented cores counts as transport: sockets,
    encryption, framing, encoding and the loop itself.

    Attributes
    ----------
    spent_ns : dict of str to int
        The time of each layer, excluding the layers that it calls.
    """

    def __init__(self) -> None:
        self.spent_ns: dict[str, int] = {}
        self._nested_ns = self._scanned_ns = 0  # Time in nested wrapped calls, and in scan threads.

    def instrument(self, layer: str, part: Any) -> None:
        """Wrap the methods of a core, or of a part of one, so that their time counts towards `layer`."""
        self.spent_ns.setdefault(layer, 0)
        for name in (*INPUTS, "take_events", "take_work"):
            method = getattr(part, name, None)
            if method is not None:
                setattr(part, name, self._timed(layer, method))

    def _timed(self, layer: str, method: Callable[..., Any]) -> Callable[..., Any]:
        spent_ns = self.spent_ns

        def timed(*arguments: Any) -> Any:
            outside_ns, self._nested_ns = self._nested_ns, 0
            began_ns = thread_time_ns()
            try:
                return method(*arguments)
            finally:
                took_ns = thread_time_ns() - began_ns
                spent_ns[layer] += took_ns - self._nested_ns
                self._nested_ns = outside_ns + took_ns

        return timed

    def timed_inline(self, work: Callable[[], Any]) -> Callable[[], Any]:
        """Wrap work for the loop's thread so that it counts as the engine's. The scan thread must be idle."""
        self.spent_ns.setdefault("engine", 0)
        return self._timed("engine", work)

    def timed_scan(self, work: Callable[[], Any]) -> Callable[[], Any]:
        """Wrap work for a scan thread so that it counts as the engine's. Only one thread may run such work at
        a time.
        """

        def timed() -> Any:
            began_ns = thread_time_ns()
            try:
                return work()
            finally:
                took_ns = thread_time_ns() - began_ns
                self._scanned_ns += took_ns
                self.spent_ns["engine"] = self.spent_ns.get("engine", 0) + took_ns

        return timed

    def counters(self) -> dict[str, int]:
        """Return the milliseconds of each layer and of the whole process. Call it in the loop's thread."""
        spent_ns = dict(self.spent_ns)
        in_cores_ns = sum(spent_ns.values()) - self._scanned_ns
        spent_ns["transport"] = thread_time_ns() - in_cores_ns
        spent_ns["all"] = process_time_ns()
        return {f"cpu_{layer}_ms": ns // _NS_PER_MS for layer, ns in spent_ns.items()}
