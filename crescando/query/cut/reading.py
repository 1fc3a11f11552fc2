"""Reads the fragments of one execution and computes its stages, all from one state.

Fragments that wait for no keys are read together. The others follow in further *rounds*, which may find later
states. Unless the only replica shows that no table of an earlier round has changed, all are read once more,
together and with the same keys. That is exact if those still cover the new results. A snapshot, whose reads
cost more, is the last resort. Joins need one if they copy tables between storage processes.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress

from crescando.client.bulk.queries import PinnedDispatcher
from crescando.client.bulk.snapshot import take_snapshot
from crescando.client.data.answer import Answer
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.waiting import wait
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.common.clock import time
from crescando.expressions.binder.sizes import bytes_of_all
from crescando.query.cut.batches import BoundRead, read_batch
from crescando.query.cut.parts import Parts
from crescando.query.cut.restrictions import Restriction, with_buckets
from crescando.query.cut.schedule import Schedule
from crescando.query.execute.joins.fallback import FALLBACK_ERRORS, UnshareableError
from crescando.query.execute.plans import ParamValues
from crescando.query.execute.running import StatementRun
from crescando.query.logical import plan

ATTEMPTS = 2
"""How often an execution reads in rounds, if writes keep adding keys."""

_LISTS_PER_REQUEST = 4
"""One list of keys can take this fraction of the size of a request."""

_TOGETHER_BYTES = 2 << 20
"""Reads with more keys might need several messages, between which the log can have other entries."""

_WHAT = "the statement"


class _ScatteredError(Exception):  # A signal, not an error.
    """Only a snapshot can give the reads of a round one state."""


class Reading:
    """One execution's reads. If storage cannot answer them, `read` raises one of `FALLBACK_ERRORS`.

    Attributes
    ----------
    answers : dict
        The result of each fragment and stage.
    restrictions : dict
        What the read of each fragment was restricted by.
    seconds : dict
        The time of each stage, and of the round of each fragment.
    """

    def __init__(
        self, run: StatementRun, parts: Parts, schedule: Schedule | None, values: ParamValues
    ) -> None:
        self._run, self._parts, self._schedule, self._values = run, parts, schedule, values
        self._reads: dict[plan.Query, BoundRead] = {}
        self.answers: dict[plan.Query, Answer] = {}
        self.restrictions: dict[plan.Query, list[Restriction]] = {}
        self.seconds: dict[plan.Query, float] = {}

    def read(self) -> None:
        """Fill `answers`."""
        dispatcher, parts = self._run.dispatcher, self._parts
        has_snapshot = isinstance(dispatcher, PinnedDispatcher)
        if isinstance(dispatcher, TransactionDispatcher):
            dispatcher, has_snapshot = self._for_transaction(dispatcher)
        if has_snapshot:
            self._in_rounds(dispatcher, is_one_state=True)
        elif isinstance(dispatcher, TransactionDispatcher):
            if not self._optimistically(dispatcher):
                raise UnshareableError("its tables keep changing")
        elif parts.has_joins and len(parts.fragments) > 1:
            is_read = False
            with suppress(*FALLBACK_ERRORS):
                is_read = self._optimistically(dispatcher)
            if not is_read:
                self._on_snapshot(dispatcher)
        elif not self._optimistically(dispatcher):
            self._on_snapshot(dispatcher)
        if self._schedule:
            self._schedule.note_results(self.answers)
            self._schedule.note_restrictions(self._run, self._values, self.restrictions)

    def _for_transaction(self, transaction: TransactionDispatcher) -> tuple[Dispatcher, bool]:
        """Return a dispatcher for the transaction's state, and whether that reads a snapshot.

        It is the transaction itself if that must see or record the reads.
        """
        parts = self._parts
        if not (parts.has_joins or (self._schedule and self._schedule.filters)):
            return transaction, False
        tables = [schema for each in parts.fragments.values() for schema in each.schemas]
        basis = wait(transaction.begin_join(tables), self._run.left_s, what=_WHAT)
        snapshot, is_validated = basis or (None, True)
        if snapshot is not None:
            return transaction if is_validated else PinnedDispatcher(transaction.home, snapshot), True
        if not is_validated:
            return transaction.home.unordered, False
        if parts.has_joins and (basis is None or len(parts.fragments) > 1):
            raise UnshareableError("a transaction cannot see or record the reads of several joins")
        return transaction, False

    def _on_snapshot(self, dispatcher: Dispatcher) -> None:
        snapshot = wait(take_snapshot(dispatcher), self._run.left_s, what=_WHAT)
        if snapshot is None:
            raise UnshareableError
        try:
            self._in_rounds(PinnedDispatcher(dispatcher.home, snapshot), is_one_state=True)
        finally:
            snapshot.release()

    def _optimistically(self, dispatcher: Dispatcher) -> bool:
        """Read without a snapshot, and return whether the answers are those of one state."""
        try:
            return any(
                self._in_rounds(dispatcher, is_one_state=False) or self._again(dispatcher)
                for _ in range(ATTEMPTS)
            )
        except _ScatteredError:
            return False

    def _in_rounds(self, dispatcher: Dispatcher, *, is_one_state: bool) -> bool:
        """Restrict and read each fragment; return False if they must be read `_again`."""
        watches: list[Callable[[], bool] | None] = []
        self.answers.clear()
        self._compute_stages()
        while unread := [each for each in self._parts.fragments if each not in self.answers]:
            queries = self._schedule.next_reads(self.answers) if self._schedule else unread
            for each in queries:
                self._restrict(dispatcher, each)
            if len(queries) < len(unread) and not is_one_state:
                watches.append(self._watch(dispatcher, queries))
            elif not _are_unchanged(watches):
                return False  # The result of the last round would be discarded.
            self._read(dispatcher, queries)
        return _are_unchanged(watches)

    def _watch(self, dispatcher: Dispatcher, queries: Sequence[plan.Query]) -> Callable[[], bool] | None:
        tables = [schema.id for each in queries for schema in self._parts.fragments[each].schemas]
        return dispatcher.backend.watch(tables) if dispatcher.reads_replica else None

    def _again(self, dispatcher: Dispatcher) -> bool:
        """Read all fragments together, and return whether their restrictions still hold."""
        self.answers.clear()
        self._read(dispatcher, list(self._parts.fragments))
        applied = (each for own in self.restrictions.values() for each in own)
        return all(each.covers(each.filter.keys(self._run, self._values, self.answers)) for each in applied)

    def _read(self, dispatcher: Dispatcher, queries: Sequence[plan.Query]) -> None:
        reads, began = [self._reads[each] for each in queries], time.perf_counter()
        if reads[1:] and not isinstance(dispatcher, PinnedDispatcher | TransactionDispatcher):
            lists = (x.parameters.values() for each in queries for x in self.restrictions[each])
            if not dispatcher.reads_replica and sum(map(bytes_of_all, lists)) > _TOGETHER_BYTES:
                raise _ScatteredError
        answers = read_batch(self._run, dispatcher, reads)
        for query, answer in zip(queries, answers, strict=True):
            self.answers[query] = self._parts.fragments[query].conformed(answer)
            self.seconds[query] = time.perf_counter() - began
        self._compute_stages()

    def _compute_stages(self) -> None:
        for query, stage in self._parts.stages.items():
            if query not in self.answers and all(each in self.answers for each in stage.inputs):
                began = time.perf_counter()
                self.answers[query], _ = stage.run(self._run, self._values, self.answers)
                self.seconds[query] = time.perf_counter() - began

    def _restrict(self, dispatcher: Dispatcher, query: plan.Query) -> None:
        """Choose the read of a fragment, given the keys that are known."""
        fragment, schedule, found = self._parts.fragments[query], self._schedule, []
        bytes_max = self._run.dispatcher.home.backend.request_bytes_max // _LISTS_PER_REQUEST
        for each in schedule.filters if schedule else ():
            if schedule and each.target is query and each.source in self.answers:
                keys = each.keys(self._run, self._values, self.answers)
                if keys is not None and (
                    restriction := each.restriction(keys, schedule.keys_max(query), bytes_max)
                ):
                    found.append(restriction)
        # Buckets make the read a shared join, which does not see a transaction's writes.
        if schedule and found and not isinstance(dispatcher, TransactionDispatcher):
            found = with_buckets(found, schedule.keys_max(query), bytes_max)
        values = ParamValues(self._values)
        for restriction in found:
            values.update(restriction.parameters)
        read = self._parts.restricted(fragment, found, values) if found else None
        self._reads[query] = (
            BoundRead(fragment.read, self._values) if read is None else BoundRead(read, values)
        )
        self.restrictions[query] = [] if read is None else found


def _are_unchanged(watches: Sequence[Callable[[], bool] | None]) -> bool:
    return all(is_unchanged is not None and is_unchanged() for is_unchanged in watches)
