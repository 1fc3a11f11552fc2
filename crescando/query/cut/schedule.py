"""Applies predicate transfer to the fragments of a cut, with the estimates of recent executions."""

from collections.abc import Collection, Mapping, Sequence

from crescando.client.data.answer import Answer
from crescando.common.clock import time
from crescando.query.cut.batches import read_batch
from crescando.query.cut.estimates import Estimate, Estimator
from crescando.query.cut.parts import Parts
from crescando.query.cut.restrictions import KeyFilter, Restriction
from crescando.query.execute.joins.binding import ASSUMED_ROWS
from crescando.query.execute.joins.fallback import FALLBACK_ERRORS
from crescando.query.execute.plans import ParamValues
from crescando.query.execute.running import StatementRun
from crescando.query.execute.transfer import LIFETIME_S, SMALL_ROWS, Transfer, is_surprise
from crescando.query.logical import plan

_KEYS_MIN = 256
"""A list of this many keys costs little, whatever it excludes."""

_ROWS_PER_KEY = 8
"""A guess, which only orders the reads that restrict each other."""


class Schedule:
    """What recent executions of a cut know about its fragments. A race only repeats some counts.

    Attributes
    ----------
    filters : list
        Those that are worth waiting for.
    """

    def __init__(self, parts: Parts, run: StatementRun, values: ParamValues) -> None:
        self._parts, self._end_s = parts, time.monotonic() + LIFETIME_S
        targets = list(dict.fromkeys(each.target for each in parts.filters))
        estimators = [Estimator(parts.context, each, values) for each in targets]
        self._estimates = dict(zip(targets, _estimated(run, estimators), strict=True))
        self._untried = {each for each in targets if parts.fragments[each].is_grouped}
        self._use(parts.filters)

    @property
    def is_current(self) -> bool:
        """Whether executions can still rely on it."""
        return time.monotonic() < self._end_s

    def _use(self, filters: Sequence[KeyFilter]) -> None:
        large = [query for query, estimate in self._estimates.items() if estimate.rows_max > SMALL_ROWS]
        self._transfer = Transfer(filters, large, self._parts.fragments_of)
        self.filters = [each for each in filters if each in self._transfer.edges]

    def keys_max(self, target: plan.Query) -> int:
        """Return the length from which a list of keys costs more than the rows that it could exclude."""
        return max(int(self._estimates[target].rows_max) // 2, _KEYS_MIN)

    def next_reads(self, known: Mapping[plan.Query, Answer]) -> list[plan.Query]:
        """See `Transfer.next_reads`."""

        def expected_rows(query: plan.Query) -> float:
            sources = [each.source for each in self.filters if each.target is query and each.is_equality]
            sizes = [_ROWS_PER_KEY * len(known[each]) for each in sources if each in known]
            return min([self._estimates[query].rows, *sizes])

        unread = [each for each in self._parts.fragments if each not in known]
        return self._transfer.next_reads(unread, known, expected_rows)

    def note_results(self, answers: Mapping[plan.Query, Answer]) -> None:
        """Let the schedule expire if a read was much larger than expected."""
        for query, estimate in self._estimates.items():
            if is_surprise(len(answers[query]), estimate.rows_max):
                self._end_s = 0.0

    def note_restrictions(
        self, run: StatementRun, values: ParamValues, applied: Mapping[plan.Query, Collection[Restriction]]
    ) -> None:
        """Stop waiting for keys that leave most input of some groups, which their result does not show."""
        targets = [each for each in self._untried if applied.get(each)]
        if not targets:
            return
        self._untried = self._untried.difference(targets)
        estimators = []
        for target in targets:
            own = ParamValues(
                {**values, **{x: y for each in applied[target] for x, y in each.parameters.items()}}
            )
            conditions = [each.filter.condition(each.form) for each in applied[target]]
            estimators.append(Estimator(self._parts.context, target, own, conditions))
        useless = {
            each.filter
            for target, restricted in zip(targets, _estimated(run, estimators), strict=True)
            for each in applied[target]
            if 2 * restricted.rows_max > self._estimates[target].rows_max > SMALL_ROWS > 0
        }
        self._use([each for each in self.filters if each not in useless])


def _estimated(run: StatementRun, estimators: Sequence[Estimator]) -> list[Estimate]:
    """Count outside of any transaction, which need not validate these reads."""
    try:
        reads = [read for each in estimators for read in each.reads]
        answers = read_batch(run, run.dispatcher.home.unordered, reads) if reads else []
    except FALLBACK_ERRORS:  # A table may exist only in the transaction.
        return [Estimate(ASSUMED_ROWS, ASSUMED_ROWS)] * len(estimators)
    counts = (int(each._columns[0].values[0]) for each in answers)
    return [each.estimate(counts) for each in estimators]
