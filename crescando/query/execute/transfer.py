"""Predicate transfer: orders reads so that the keys of the small ones restrict the large ones.

The reads are the fragments of a cut, or the steps of a distributed join. An *edge* states that its target
needs only the rows that match a key of its source. Applying an edge never changes the query's result, so any
subset of them is correct in any order.

In ``sales JOIN parts USING (part) JOIN offers USING (part) WHERE color = 'red'``, parts and offers have edges
to each other. Both would wait, so the smaller is read first. The red parts then select their offers.

See Yang and others, *Predicate Transfer: Efficient Pre-Filtering on Multi-Join Queries* (CIDR 2024).
"""

from collections.abc import Callable, Collection, Container, Iterable, Sequence
from typing import Protocol

SMALL_ROWS = 2_048
"""Reading this many rows costs about as much as a further round of reads."""

LIFETIME_S = 30.0
"""How long executions rely on the estimates of an earlier one."""

_SURPRISE = 8


class Edge[Node](Protocol):
    """The result of `source` has keys for the read of `target`."""

    @property
    def source(self) -> Node: ...

    @property
    def target(self) -> Node: ...


class Transfer[Node]:
    """The edges among some reads that are worth waiting for.

    `large` has the reads that may exceed `SMALL_ROWS`. `reads_of` returns the reads on which a result
    depends, including its own.
    """

    def __init__(
        self,
        edges: Iterable[Edge[Node]],
        large: Collection[Node],
        reads_of: Callable[[Node], Collection[Node]],
    ) -> None:
        self._reads_of, edges, wanted = reads_of, list(edges), set(large)
        while True:  # A small read is restricted too if it supplies keys.
            self.edges = [each for each in edges if each.target in wanted]
            sources = {read for each in self.edges for read in reads_of(each.source)}
            if sources <= wanted:
                break
            wanted |= sources

    def next_reads(
        self, unread: Sequence[Node], known: Container[Node], expected_rows: Callable[[Node], float]
    ) -> list[Node]:
        """Return the reads that have all their keys, or else the smallest that another waits for."""
        possible = [x for x in unread if all(each is x or each in known for each in self._reads_of(x))]
        awaited = [each for each in self.edges if each.target not in known and each.source not in known]
        waiting = {each.target for each in awaited}
        if ready := [each for each in possible if each not in waiting]:
            return ready
        needed = {read for each in awaited for read in self._reads_of(each.source)}
        return [min((each for each in possible if each in needed), key=expected_rows)]


def is_surprise(n_rows: int, n_expected: float) -> bool:
    """Return whether a result is so much larger than its estimate that the reads must be ordered again."""
    return n_rows > _SURPRISE * max(n_expected, SMALL_ROWS)
