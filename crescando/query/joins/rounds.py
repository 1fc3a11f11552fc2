"""A round executes the statements of one shared join that `scheduler` has collected.

It reads their small tables (dimensions) and large table (fact) in one batch, in which equal reads occur once.

Invariants:

- A result uses only reads of one batch, between whose log positions lie only other reads of that batch.
- Cached dimension rows only predict the keys that the fact's read needs. The batch reads them again.
- After a gap or a wrong prediction a statement is repeated, and after `ATTEMPTS` batches it runs in DuckDB.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from crescando.client.data.answer import Answer
from crescando.client.execution.backend import Backend
from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import Steps
from crescando.engine.statement.shape import encode_parameters
from crescando.errors import ReadFailedError
from crescando.protocol.requests import ReadOutcome, Request
from crescando.query.joins.dimension import Dimension, Translations, fingerprint
from crescando.query.joins.layout import DIMENSION_ROWS_MAX, DimensionLink, FactAccess, JoinLayout
from crescando.query.joins.merge import FactGroups, FactRows
from crescando.query.joins.plan import LayoutChooser
from crescando.query.joins.query import UnshareableError
from crescando.query.plans import ParamValues
from crescando.query.select import row_bounds

ATTEMPTS = 5
"""Batches after which an unfinished statement runs in DuckDB."""

FACT_ROWS_MAX = 1 << 18
"""Rows or groups that the client joins. DuckDB is faster for more."""

CACHE_BYTES = 64 << 20
"""The estimated size of the dimensions that a session keeps."""


class DimensionCache:
    """The latest result of each dimension read; the least recently used is evicted. It is thread-safe."""

    def __init__(self) -> None:
        self._entries: OrderedDict[Hashable, Dimension] = OrderedDict()
        self._lock, self._n_bytes = threading.Lock(), 0

    def get(self, key: Hashable) -> Dimension | None:
        """Return an entry, which may be out of date."""
        return self._entries.get(key)

    def put(self, key: Hashable, dimension: Dimension) -> None:
        """Add or replace an entry, and mark it as used."""
        with self._lock:
            old = self._entries.pop(key, None)
            self._entries[key] = dimension
            self._n_bytes += dimension.n_bytes - (old.n_bytes if old else 0)
            while self._n_bytes > CACHE_BYTES:
                self._n_bytes -= self._entries.popitem(last=False)[1].n_bytes


@dataclass(eq=False, slots=True)
class JoinStatement:
    """One execution of a join."""

    values: ParamValues
    outcome: Answer | Exception | None = None
    """Set by its round, or by a cancellation."""
    reads: list[_DimensionRead] = field(default_factory=list)
    n_mispredicted: int = 0
    overfetch: int = 2
    """With LIMIT, the fact rows that are read per row of the result."""


@dataclass(eq=False, slots=True)
class _DimensionRead:
    link: DimensionLink
    key: Hashable
    request: Request
    latest: Any
    """The `Dimension`, the error of the read, or None."""
    position: int = -1


class _FactRead(NamedTuple):
    access: FactAccess
    predicted: list[Dimension]
    bounds: tuple[int, int | None]
    limit: int
    request: Request


class JoinRound:
    """Executes statements of one join together. `publish` is called with each group that has an outcome."""

    def __init__(
        self,
        backend: Backend,
        cache: DimensionCache,
        layouts: LayoutChooser,
        publish: Callable[[Sequence[JoinStatement]], None],
    ) -> None:
        self._backend, self._cache, self._layouts, self._publish = backend, cache, layouts, publish
        self.statements: list[JoinStatement] = []
        self._sent: Sequence[Pending] = ()

    def cancel_if_unwanted(self) -> None:
        """Cancel the reads once no statement needs them. Cancelling only some would leave gaps in a batch."""
        is_wanted = any(each.outcome is None for each in self.statements)
        if not is_wanted and (waiting := tuple(each for each in self._sent if not each.done())):
            self._backend.cancel(waiting)

    def read(self, requests: Sequence[Request]) -> Steps[Sequence[Pending]]:
        """Send reads as one batch and wait for all of them."""
        sent = [Pending() for _ in requests]
        if sent:
            self._backend.submit_batch(requests, sent)
        self._sent = sent
        self.cancel_if_unwanted()
        yield from reversed(sent)  # The last usually completes last, so one wait suffices.
        return sent

    def steps(self) -> Steps[None]:
        """Set and publish the outcome of every statement."""
        error: Exception = UnshareableError()
        try:
            yield from self._execute()
        except Exception as caught:  # noqa: BLE001  # The waiters receive it.
            error = caught
        self._sent = ()
        for each in self._unfinished():
            each.outcome = error
        self._publish(self.statements)

    def _unfinished(self) -> list[JoinStatement]:
        return [each for each in self.statements if each.outcome is None]

    def _each(self, action: Callable[[JoinStatement], Any]) -> dict[JoinStatement, Any]:
        """Apply an action to the unfinished statements; an error ends only its own statement."""
        results = {}
        for each in self._unfinished():
            try:
                results[each] = action(each)
            except Exception as error:  # noqa: BLE001  # The waiter receives it.
                each.outcome = error
        return results

    def _execute(self) -> Steps[None]:
        layout = yield from self._layouts.choose(self.read, self.statements[0].values)
        reads: dict[Hashable, _DimensionRead] = {}
        self._each(lambda statement: self._bind_dimensions(layout, statement, reads))
        unknown = [each for each in reads.values() if each.latest is None]
        self._refresh(unknown, (yield from self.read([each.request for each in unknown])))
        for _ in range(ATTEMPTS):
            yield from self._attempt(layout)
            if not self._unfinished():
                return
            self._publish([each for each in self.statements if each.outcome is not None])

    def _attempt(self, layout: JoinLayout) -> Steps[None]:
        """Send one batch, and finish the statements whose reads are consecutive and suit their keys."""
        facts = self._each(lambda statement: _fact_read(layout, statement))
        reads = list(dict.fromkeys(each for statement in facts for each in statement.reads))
        requests = [each.request for each in reads]
        slots: dict[Hashable, int] = {}
        slot_of: dict[JoinStatement, int] = {}
        for statement, fact in facts.items():
            key = _identity(fact.request)
            slot_of[statement] = slots.setdefault(key, len(requests))
            if slot_of[statement] == len(requests):
                requests.append(fact.request)
        sent = yield from self.read(requests)
        self._refresh(reads, sent)
        run_of = _runs([each.result().position for each in sent if each.exception() is None])
        translations: Translations = {}

        def finish(statement: JoinStatement) -> None:
            fact, pending, dimensions = facts[statement], sent[slot_of[statement]], _dimensions(statement)
            if isinstance(pending.exception(), ReadFailedError):
                # The keys may exclude the row that failed, or most of too many groups.
                layout.observe(fact.access, float("inf"))
            outcome = pending.result()
            if any(run_of[each.position] != run_of[outcome.position] for each in statement.reads):
                return
            if not layout.covers(fact.access, fact.predicted, dimensions):
                statement.n_mispredicted += 1
                return
            statement.outcome = self._answer(layout, statement, fact, outcome, translations)

        self._each(finish)

    def _answer(
        self,
        layout: JoinLayout,
        statement: JoinStatement,
        fact: _FactRead,
        outcome: ReadOutcome,
        translations: Translations,
    ) -> Answer | None:
        """Return the result, or None if the fact must be read in another way."""
        access, dimensions, (offset, limit) = fact.access, _dimensions(statement), fact.bounds
        found: FactGroups | FactRows
        if layout.groups is None:
            found = FactRows(layout, access, statement.values, outcome, fact.limit)
        else:
            found = FactGroups(layout, access, statement.values, outcome)
        layout.observe(access, found.size)
        if found.size > FACT_ROWS_MAX:
            if layout.access(dimensions, may_push=True, is_sorted=access.is_sorted) != access:
                return None
            self._layouts.decline()
            raise UnshareableError
        found.join(dimensions, translations)
        if found.is_partial and (limit is None or len(found.rows) < offset + limit):
            statement.overfetch *= 32
            layout.observe(access, float("inf"))
            return None
        return Answer.of(outcome.position, layout.names, found.result(offset, limit))

    def _bind_dimensions(
        self, layout: JoinLayout, statement: JoinStatement, reads: dict[Hashable, _DimensionRead]
    ) -> None:
        for link in layout.links:
            request = layout.dimension_request(link, statement.values)
            key = link, _identity(request)
            if key not in reads:
                reads[key] = _DimensionRead(link, key, request, self._cache.get(key))
            statement.reads.append(reads[key])

    def _refresh(self, reads: Sequence[_DimensionRead], sent: Sequence[Pending]) -> None:
        """Store the dimension reads' results; a dimension is indexed again only if its rows changed."""
        for read, pending in zip(reads, sent, strict=False):
            if (error := pending.exception()) is not None:
                read.latest = error
                continue
            outcome, link = pending.result(), read.link
            if sum(map(len, outcome.pages)) > DIMENSION_ROWS_MAX:
                read.latest = UnshareableError()
                self._layouts.forget()
                continue
            if read.latest is None or read.latest.fingerprint != fingerprint(outcome):
                read.latest = Dimension(outcome, link.types, link.names, is_outer=link.table.kind == "left")
            read.position = outcome.position
            self._cache.put(read.key, read.latest)


def _identity(request: Request) -> Hashable:
    """Return a key that only equivalent reads share. Python's equality would merge 0.0 and -0.0."""
    return id(request.shape), encode_parameters(request.shape, request.parameters)


def _dimensions(statement: JoinStatement) -> list[Dimension]:
    for each in statement.reads:
        if isinstance(each.latest, Exception):
            raise each.latest
    return [each.latest for each in statement.reads]


def _fact_read(layout: JoinLayout, statement: JoinStatement) -> _FactRead:
    """Choose a statement's read of the fact. After two wrong predictions, it sends no keys."""
    dimensions, (offset, limit) = _dimensions(statement), row_bounds(layout.query.bounds, statement.values)
    wanted = FACT_ROWS_MAX + 1
    if layout.can_limit and limit is not None:
        wanted = min(wanted, (offset + limit + 8) * statement.overfetch)
    # Without lists of keys, the read suits any state of the dimensions, however often they change.
    access = layout.access(
        dimensions, may_push=statement.n_mispredicted < 2, is_sorted=wanted <= FACT_ROWS_MAX
    )
    request = layout.request(access, dimensions, statement.values, wanted)
    return _FactRead(access, dimensions, (offset, limit), wanted, request)


def _runs(positions: Sequence[int]) -> dict[int, int]:
    """Label log positions, so that those in one run without a gap have equal labels."""
    return {position: position - n for n, position in enumerate(sorted(positions))}
