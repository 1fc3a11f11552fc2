"""Serves the connections that are ready together: first all reads, then all statements, then all writes.

Alternating between system calls and the interpreter for each short statement slows both, and wakes a client
with many connections once per reply. A client that is alone is served at once.

A statement of a new shape takes milliseconds to plan. Such statements start one at a time, and the others are
served in between.
"""

import asyncio
from time import monotonic

from crescando_postgres.eager import EagerReader
from crescando_postgres.output import Output

HELD_S = 0.002
"""How long replies wait for further statements of their turn to start."""


class Turns:
    """The input and the replies that wait for the end of an iteration of the event loop."""

    def __init__(self) -> None:
        self._readers: list[EagerReader] = []
        self._outputs: dict[Output, None] = {}
        self._latest: EagerReader | None = None
        self._is_scheduled = False
        self._newcomer = asyncio.Lock()
        self.is_shared = False
        """Whether the two latest inputs came from different connections."""

    def received(self, reader: EagerReader) -> None:
        """Resume a reader that waits for input."""
        self.is_shared, self._latest = reader is not self._latest, reader
        if self.is_shared:
            self._readers.append(reader)
            self._schedule()
        else:
            reader.resume()

    def reply(self, output: Output) -> None:
        """Flush a complete response."""
        if self.is_shared:
            self._outputs[output] = None
            self._schedule()
        else:
            output.flush()

    async def after_others(self) -> None:
        """Wait for the earlier callers, and until the input that has arrived meanwhile has been served."""
        async with self._newcomer:
            await asyncio.sleep(0)

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._run)

    def _run(self) -> None:
        readers, self._readers, due_s = self._readers, [], monotonic() + HELD_S
        try:
            for reader in readers:
                if reader.is_waiting:
                    reader.resume()
                if monotonic() > due_s:
                    self._flush()
                    due_s = monotonic() + HELD_S
        finally:
            self._is_scheduled = False
        self._flush()

    def _flush(self) -> None:
        outputs, self._outputs = self._outputs, {}
        for output in outputs:
            output.flush()
