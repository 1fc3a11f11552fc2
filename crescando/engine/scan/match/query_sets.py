"""Match any AND, OR and NOT of single-column tests for 64 operations at a time (SharedDB's query sets).

Each atom is evaluated on the domain of its column, which gives a table from a value to the set of
operations that accept it. A row's set is the union, over the disjuncts, of the intersection of its columns'
sets. The cost per row therefore depends on the columns, and not on the tests.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field

import numpy as np

from crescando.engine import kernels
from crescando.engine.columns.sort_keys import I64, Mask
from crescando.engine.disjuncts import Atom
from crescando.engine.expressions.constants import Constants
from crescando.engine.expressions.evaluate import evaluate
from crescando.engine.expressions.frame import Frame, Selection, Source
from crescando.engine.expressions.fused import Evaluator
from crescando.engine.kernels.plain import I32, U64
from crescando.engine.kernels.query_sets import count_members, intersect, list_members
from crescando.engine.plan import Plan
from crescando.engine.scan.match.domains import Domain, interval_domain, listed_domain
from crescando.engine.scan.match.index import cut
from crescando.engine.scan.match.matcher import Matched, Matcher
from crescando.engine.statement.shape import Apply, Term
from crescando.engine.storage.table import Table

ROWS_MIN = 1 << 15
"""On a smaller table, building the tables costs more than evaluating the predicates."""

BLOCK_ROWS = 1 << 17

PATH_COST_MIN = 3.0
"""An access path that costs fewer index probes per row than this is used instead."""

INTERVAL_OPERATIONS_MIN = 8
"""A binary search per row repays itself only if this many operations share it."""

TABLE_BYTES_MAX = 32 << 20
"""Further shapes of a cycle are matched in other ways."""

_GROWING = frozenset({"repeat", "lpad", "rpad", "replace", "concat"})
"""These can make strings so long that the values of a domain must not be evaluated at once."""

_WIDTH = 64

_EVALUATION_COST = 15.0
"""Evaluating a predicate on every row for one operation, in index probes per row; an estimate."""


@dataclass(slots=True)
class _Disjunct:
    """The nth disjunct of up to 64 operations: those that have one, and their sets by domain."""

    members: int = 0
    tables: dict[Domain, U64] = field(default_factory=dict)


@dataclass(slots=True)
class _Word:
    """Up to 64 operations, by their places in the batch."""

    is_counted: bool
    places: list[int] = field(default_factory=list)
    disjuncts: list[_Disjunct] = field(default_factory=list)


class QuerySets:
    """The operations of one scan that are matched by query sets. They match stored rows only.

    The caller evaluates `Plan.undecided` on the pairs.
    """

    def __init__(self, table: Table, evaluator: Evaluator) -> None:
        self._table, self._evaluator = table, evaluator
        self._listed: dict[int, Domain | None] = {}
        self._words: list[_Word] = []

    def add(self, plan: Plan, matcher: Matcher, places: I64) -> bool:
        """Take on the operations of a shape, unless an access path is cheaper or an atom can fail."""
        constants, atoms = matcher.constants, {id(x): x for each in plan.disjuncts for x in each}
        own_cost = PATH_COST_MIN + constants.n / _WIDTH
        path_cost = min((cost for _, cost in matcher.costs()), default=np.inf)
        if path_cost < own_cost:
            return False
        domains = self._domains(list(atoms.values()), constants)
        if domains is None:
            return False
        if plan.undecided:
            covered = tuple(x for x in plan.conjuncts if not any(x is each for each in plan.undecided))
            if min(path_cost, _EVALUATION_COST * constants.n) < own_cost + matcher.pairs_cost(covered):
                return False
        n_bytes = sum(domains[x.column].n_rows for each in plan.disjuncts for x in each) * constants.n // 8
        if n_bytes + sum(x.nbytes for x in self._tables()) > TABLE_BYTES_MAX:
            return False
        rejected: dict[int, list[bytes]] = {}
        for key, atom in atoms.items():
            if (found := self._rejected(atom, domains[atom.column], constants)) is None:
                return False
            rejected[key] = found
        for operation, place in enumerate(places.tolist()):
            word = self._open_word(plan.only_counts and not plan.undecided)
            bit = len(word.places)
            word.places.append(place)
            word.disjuncts += [_Disjunct() for _ in plan.disjuncts[len(word.disjuncts) :]]
            for disjunct, tests in zip(word.disjuncts, plan.disjuncts, strict=False):
                disjunct.members |= 1 << bit
                for atom in tests:
                    domain = domains[atom.column]
                    if domain not in disjunct.tables:
                        disjunct.tables[domain] = np.full(domain.n_rows, ~np.uint64(0))
                    packed = np.frombuffer(rejected[id(atom)][operation], np.uint8)
                    fails = np.unpackbits(packed, count=domain.n_rows).astype(np.uint64)
                    disjunct.tables[domain] &= ~(fails << np.uint64(bit))
        return True

    def _tables(self) -> list[U64]:
        return [table for word in self._words for each in word.disjuncts for table in each.tables.values()]

    def _domains(self, atoms: list[Atom], constants: Constants) -> dict[int, Domain] | None:
        if any(_grows(atom.term) for atom in atoms):
            return None
        domains = {}
        for column in dict.fromkeys(atom.column for atom in atoms):
            if column not in self._listed:
                self._listed[column] = listed_domain(self._table, column)
            domain = self._listed[column]
            if domain is None and constants.n >= INTERVAL_OPERATIONS_MIN:
                tests = [atom.term for atom in atoms if atom.column == column]
                domain = interval_domain(self._table, column, tests, constants)
            if domain is None:
                return None
            domains[column] = domain
        return domains

    def _rejected(self, atom: Atom, domain: Domain, constants: Constants) -> list[bytes] | None:
        """Return a bitmap of the values that each operation rejects, or None if one is an ERROR."""
        bitmaps = []
        for operation in range(constants.n):
            frame = Frame(domain, constants, None, operation, self._evaluator)
            value = evaluate(atom.term, frame).spread(domain.n_rows)
            if value.error is not None and value.error.any():
                return None
            fails = value.data if atom.is_negated else ~value.data
            bitmaps.append(np.packbits(fails if value.valid is None else fails | ~value.valid).tobytes())
        return bitmaps

    def _open_word(self, is_counted: bool) -> _Word:
        for word in reversed(self._words):
            if word.is_counted == is_counted and len(word.places) < _WIDTH:
                return word
        self._words.append(_Word(is_counted))
        return self._words[-1]

    @property
    def n_looks(self) -> int:
        """The number of lookups per row."""
        return len(self._tables())

    def match(self, block: Source, wanted: Mask | None, live: Mask | None) -> Iterator[Matched]:
        """Yield the pairs of live rows and wanted operations."""
        for places, rows, sets in self._sets(block, wanted, live):
            found = (sets != 0).nonzero()[0]
            sets, found = sets[found], found if rows is None else rows[found]
            sizes = np.bitwise_count(sets).astype(np.int64)
            for start, stop in cut(sizes) if len(found) else ():
                at, bits = kernels.selected(list_members)(sets[start:stop], int(sizes[start:stop].sum()))
                yield Matched(found[start:stop][at], places[bits], None)

    def count(self, block: Source, wanted: Mask, live: Mask | None) -> I64:
        """Return the number of live rows that each wanted operation matches, without forming pairs."""
        counts = np.zeros(len(wanted), np.int64)
        for places, _, sets in self._sets(block, wanted, live):
            counts[places] = kernels.selected(count_members)(sets)[: len(places)]
        return counts

    def _sets(
        self, source: Source, wanted: Mask | None, live: Mask | None
    ) -> Iterator[tuple[I64, I64 | None, U64]]:
        """Yield each word's places, the rows that were tested (None for all), and their sets."""
        rows = None
        if live is not None and 4 * np.count_nonzero(live) < len(live):
            rows, live = live.nonzero()[0], None
            source = Selection(source, rows)
        dead = None if live is None else (~live).nonzero()[0]
        codes: dict[Domain, I32] = {}
        for word in self._words if source.n_rows else ():
            places, sets = np.array(word.places), None
            bits = range(len(places)) if wanted is None else wanted[places].nonzero()[0].tolist()
            chosen = sum(1 << bit for bit in bits)
            for disjunct in word.disjuncts:
                if not chosen & disjunct.members:
                    continue
                some = np.full(source.n_rows, chosen & disjunct.members, np.uint64)
                for domain, table in disjunct.tables.items():
                    if domain not in codes:
                        codes[domain] = domain.codes(source)
                    kernels.selected(intersect)(some, table, codes[domain])
                sets = some if sets is None else np.bitwise_or(sets, some, out=sets)
            if sets is not None:
                if dead is not None:
                    sets[dead] = 0
                yield places, rows, sets


def qualifies(plan: Plan, table: Table) -> bool:
    """Whether a shape should be offered to `QuerySets.add`."""
    return bool(plan.disjuncts) and not plan.fixes_key and table.n_stored >= ROWS_MIN


def _grows(term: Term) -> bool:
    return isinstance(term, Apply) and (term.op in _GROWING or any(map(_grows, term.args)))
