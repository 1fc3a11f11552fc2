"""Count the rows that have given values in some columns, as a transaction sees them.

A probe reads only those columns and the primary key. Updates of other columns, such as the balance of a
referenced account, therefore cause no conflict.
"""

from collections import Counter
from collections.abc import Sequence

from crescando.catalog.constraints import Key
from crescando.client.execution.local_rows import hashable, physical_rows
from crescando.client.futures.waiting import Steps
from crescando.client.integrity.keys import ComputedKey
from crescando.client.transactions.buffer.layout import FEW, Values, inputs_of
from crescando.client.transactions.buffer.overlay import Overlay
from crescando.client.transactions.buffer.reads import RecordedRead
from crescando.compute.statement.ranges import key_ranges
from crescando.compute.statement.shape import Kind, Projection
from crescando.errors import ConflictError
from crescando.roles.protocol.commits import CONFLICT_MESSAGE
from crescando.roles.protocol.requests import Request


class Probe:
    """The rows of one overlay by their values of the key `names`. Each stored value is read once."""

    is_used = False

    def __init__(self, overlay: Overlay, names: Key) -> None:
        layout = overlay.layout
        self._overlay, self._names, self._indices = overlay, names, layout.parts_of(names)
        inputs = inputs_of(self._indices)
        self._width = len(inputs)
        refs = [layout.refs[index] for index in (*inputs, *layout.key_indices)]
        self._outputs = tuple(Projection(str(n), ref) for n, ref in enumerate(refs or layout.refs[:1]))
        self._stored: dict[Values, list[Values]] = {}
        """The primary keys of the stored rows that have each value."""
        self._finished: set[RecordedRead] = set()
        self._n_skipped = 0
        self._started: tuple[list[Values], RecordedRead] | None = None

    def without_local(self, values: Sequence[Values]) -> list[Values]:
        """Return those of `values` that no local row has."""
        local = self._overlay.local_counts(self._indices)
        return [each for each in values if local.get(each, 0) <= 0]

    def start(self, values: Sequence[Values]) -> None:
        """Begin the read that `counts` needs for these values."""
        overlay, layout = self._overlay, self._overlay.layout
        if overlay.n_fetches != self._n_skipped:
            self._n_skipped, self._started = overlay.n_fetches, None
            self._stored.clear()
            self._finished.clear()
        unknown = [each for each in values if each not in self._stored]
        if not unknown or (overlay.has_all_rows and not layout.key_indices):
            self._started = None
        elif self._started is None or self._started[0] != unknown:
            where, parameters = layout.among(
                self._indices, list(zip(*unknown, strict=True)), overlay.reads.seed()
            )
            shape = layout.shared_shape(Kind.READ, where, projections=self._outputs)
            ranges = key_ranges(layout.schema, where, parameters)
            request = overlay.unfetched(Request(shape, parameters, ranges, schema=layout.schema))
            self._started = unknown, overlay.reads.start(request, is_cached=False)

    def counts(self, values: Sequence[Values]) -> Steps[dict[Values, int]]:
        """Return the number of rows for each of the distinct `values` that has any."""
        self.start(values)
        overlay, width = self._overlay, self._width
        if self._started is not None:
            (unknown, read), self._started = self._started, None
            rows = physical_rows((yield from overlay.reads.finish(read)))
            self._finished.add(read)
            self._stored.update((each, []) for each in unknown)
            values_of = self._indices.of_inputs if isinstance(self._indices, ComputedKey) else hashable
            for row in rows:
                self._stored[values_of(row[:width])].append(hashable(row[width:]))
        return self._counted(values)

    def _counted(self, values: Sequence[Values]) -> dict[Values, int]:
        overlay, stored = self._overlay, self._stored
        local, counts = overlay.local_counts(self._indices), Counter[Values]()
        for each in values:
            n_rows = local.get(each, 0)
            for key in stored.get(each, ()):
                n_rows += not overlay.is_written(key)
            if n_rows:
                counts[each] = n_rows
        return counts

    def compact_reads(self) -> Steps[None]:
        """Replace many reads by one, which must find the same rows; the commit would check each apart."""
        reads = self._overlay.reads
        if len(self._finished) <= FEW or self._overlay.n_fetches != self._n_skipped:
            return
        current = Probe(self._overlay, self._names)
        yield from current.counts(list(self._stored))
        if any(Counter(keys) != Counter(current._stored[each]) for each, keys in self._stored.items()):
            raise ConflictError(CONFLICT_MESSAGE)
        reads.completed = [each for each in reads.completed if each not in self._finished]
        self._finished = current._finished


def probe_of(overlay: Overlay, names: Key, *, is_early: bool = False) -> Probe:
    """Return the transaction's probe of some columns. If it `is_early`, no constraint may come to use it."""
    probe: Probe | None = overlay.probes.get(names) or overlay.probe(names)
    if probe is None:
        probe = overlay.probes[names] = Probe(overlay, names)
    probe.is_used |= not is_early
    return probe
