"""The kept results of an engine, by question, within a limit on memory.

Any thread may use them. A result is complete when it is published, and carries its own `Basis`, so a race can
lose a result but cannot make one wrong.
"""

from collections import OrderedDict
from collections.abc import Hashable
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from crescando.engine.memory import Pool

if TYPE_CHECKING:
    from crescando.engine.scan.programs.reuse.awaiting import Computation
    from crescando.engine.scan.programs.reuse.changes import Basis, Bounds
    from crescando.engine.scan.programs.reuse.saved import SavedGroups
    from crescando.engine.scan.programs.reuse.zone_sets import ZoneSet

BYTES_MAX, QUESTIONS_MAX = 1 << 30, 1 << 14
"""The limits on the results, and on the questions that have none; the least recently used is evicted."""

_FREE_SHARE = 4
"""Results use at most the memory that queries could have without them, divided by this."""

_RESULT_BYTES, _SEGMENT_BYTES = 1_000, 400


class KeptRun(NamedTuple):
    """The groups of those rows of some full `zones` that lie in a `period`.

    `extent` has the bounds of the period's column in these zones, to which `period` is clipped.
    """

    groups: SavedGroups
    zones: ZoneSet
    basis: Basis
    period: Bounds
    extent: Bounds


class Coverage(NamedTuple):
    """The zones of a total in some basis, and the `edges` among them, which may have rows just outside it."""

    basis: Basis
    zones: ZoneSet
    edges: ZoneSet


class KeptTotal(msgspec.Struct, eq=False):
    """The merged runs of a rounded period.

    `proven` is its coverage in the latest basis that has used it. `debt` is the work that executions have
    spent on other zones, and `merge_work` about what it costs to add those.
    """

    groups: SavedGroups
    coverage: Coverage
    proven: Coverage
    merge_work: int
    debt: int = 0


class Question(msgspec.Struct, eq=False):
    """The results of a question, and what `refresh` has learned about it. Collections are replaced whole.

    Attributes
    ----------
    totals : dict
        By rounded period.
    asked : tuple
        The latest rounded periods that have had no total.
    quiet_since : Basis or None
        Zones that have changed since then are likely to change again, and are left out of the results.
    n_invalidations : int
        How often a write has invalidated a total.
    n_wasted : int
        How often in a row most zones had to be scanned again.
    n_paused : int
        How many more executions keep nothing.
    """

    tables: frozenset[int]
    runs: tuple[KeptRun, ...] = ()
    totals: dict[Bounds, KeptTotal] = msgspec.field(default_factory=dict)
    asked: tuple[Bounds, ...] = ()
    computation: Computation | None = None
    quiet_since: Basis | None = None
    n_invalidations: int = 0
    n_wasted: int = 0
    n_paused: int = 0

    def measure(self) -> int:
        """Return the approximate memory of its results."""
        runs, totals = self.runs, self.totals.values()
        groups = {each.groups for each in runs} | {each.groups for each in totals}
        bases = [each.basis for each in runs] + [each.coverage.basis for each in totals]
        n_segments = sum([len(each.segments) for each in {x for basis in bases for x in basis.versions}])
        return sum([8 * each.n_words + _RESULT_BYTES for each in groups]) + _SEGMENT_BYTES * n_segments


class KeptResults:
    """Questions without results have a queue of their own, so that new ones never evict a result."""

    def __init__(self) -> None:
        self.bytes_max = BYTES_MAX
        self._asked: OrderedDict[Hashable, Question] = OrderedDict()
        self._answered: OrderedDict[Hashable, Question] = OrderedDict()
        self._sizes: dict[Hashable, int] = {}

    @property
    def n_bytes(self) -> int:
        """The memory of the results."""
        return sum(self._sizes.copy().values())

    def question(self, key: Hashable, tables: frozenset[int]) -> Question:
        """Return a question about some tables, which may be new."""
        for queue in self._answered, self._asked:
            try:
                queue.move_to_end(key)
                return queue[key]
            except KeyError:
                continue
        if len(queue) >= QUESTIONS_MAX:
            with suppress(KeyError):
                queue.popitem(last=False)
        return queue.setdefault(key, Question(tables))

    def admit(self, key: Hashable, question: Question, pool: Pool) -> bool:
        """Make room for the current results of a question; if they alone are too large, return False."""
        answered, sizes, n_own = self._answered, self._sizes, question.measure()
        answered.pop(key, None)
        sizes.pop(key, None)
        n_bytes = self.n_bytes + n_own
        limit = min(self.bytes_max, (pool.available_bytes() + n_bytes) // _FREE_SHARE)
        if fits := n_own <= limit:
            sizes[key], answered[key] = n_own, question
            self._asked.pop(key, None)
        else:
            question.runs, question.totals = (), {}
            n_bytes -= n_own
        with suppress(KeyError):
            while n_bytes > limit:
                n_bytes -= sizes.pop(answered.popitem(last=False)[0], 0)
        return fits

    def forget(self, table: int) -> None:
        """Free the results that depend on a table."""
        for key in self._sizes.copy():
            if (question := self._answered.get(key)) is None or table in question.tables:
                self._answered.pop(key, None)
                self._sizes.pop(key, None)

    def clear(self) -> None:
        """Free all that no execution uses."""
        self._asked, self._answered, self._sizes = OrderedDict(), OrderedDict(), {}
