"""Write batches (several writes that share one message and log position): grouping and refusal.

The engines validate each write and record failures in `WriteBatchFailures`; nothing is validated here.

Invariants:

- The writes execute consecutively. Each sees the earlier ones, and no other operation sees only some.
- If a write is invalid or does not match the schema, every replica refuses the whole batch and reports the
  first such write.
- A rejected row keeps its values and does not affect other rows, as in a single write: a row's outcome must
  not depend on rows that another process may hold.
"""

from collections.abc import Iterator, Sequence

import msgspec

from crescando.compute.statement.shape import Operation
from crescando.engine.base import Failed
from crescando.types import ProcessId

STEP_ROWS = 1 << 32
"""The ordinals of write i of a batch start at ``i * STEP_ROWS``.

This keeps the hidden key (log position, ordinal) of a table without a primary key unique.
"""


class WriteBatchFailures:
    """The write batches refused during one execution, each with its first failure."""

    def __init__(self) -> None:
        self._refused: dict[int, tuple[ProcessId, int, Failed]] = {}

    @property
    def refused(self) -> tuple[int, ...]:
        """The log positions of the refused batches."""
        return tuple(self._refused)

    def refuse(self, sender: ProcessId, step: int, failures: Failed) -> None:
        """Record that write number `step` of a batch is invalid."""
        previous = self._refused.get(failures.position)
        if previous is None or step < previous[1]:
            message = f"write {step + 1} of the transaction: {failures.text}"
            self._refused[failures.position] = sender, step, msgspec.structs.replace(failures, text=message)

    def failures(self) -> Iterator[tuple[ProcessId, Failed]]:
        """Yield the sender and failure of each refused batch, in log order."""
        for position in sorted(self._refused):
            sender, _, failed = self._refused[position]
            yield sender, failed


def atomic_units(operations: Sequence[Operation]) -> Iterator[Sequence[Operation]]:
    """Yield each write batch as one group, and every other operation as a group of one."""
    start = 0
    while start < len(operations):
        first, stop = operations[start], start + 1
        if first.step >= 0:
            while stop < len(operations) and operations[stop].position == first.position:
                if operations[stop].step < 0:
                    break
                stop += 1
        yield operations[start:stop]
        start = stop
