"""Test many rows at once against the implicit locks of a large write; see `client.locks.held`.

Storage evaluates the predicates, and returns hashes instead of rows. A row is left out if its lock depends on
its values, as when an update has changed a unique key and the requester wants only FOR KEY SHARE.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import cached_property

import numpy as np
from msgspec.structs import replace

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.waiting import Steps
from crescando.client.integrity.key_changes import Hashes, positions_in
from crescando.client.locks.state import RowKeys
from crescando.client.locks.statements.claims import Claim, RowClaim, ValueClaim, dense_range, read_forks
from crescando.client.transactions.atomic.infallible import conjuncts
from crescando.client.transactions.buffer.layout import (
    Predicate,
    TableLayout,
    Values,
    condition,
    conjunction,
    shifted,
)
from crescando.client.transactions.sender import Sender
from crescando.compute.columns.sort_keys import Mask
from crescando.compute.expressions.constants import as_value
from crescando.compute.expressions.row_hash import hash_rows
from crescando.compute.statement.shape import Apply, Kind, Parameter, Projection, Term
from crescando.errors import CrescandoError
from crescando.expressions.parameters import literal_type
from crescando.roles.protocol.requests import ReadOutcome, Request
from crescando.schema import DataType
from crescando.sql.tree import LockStrength
from crescando.types import FULL_RING


class AskedRows:
    """The `rows` that a requester wants, in a table that the holder may have forked."""

    def __init__(self, session: Dispatcher, layout: TableLayout, fork: int | None, rows: RowKeys) -> None:
        self._sender, self._layout, self._fork, self._rows = Sender(session), layout, fork, rows
        self._seed, self._indices = self._sender.seed(), [layout.indices[each] for each in rows.ids]
        self._weakest = LockStrength.UPDATE - rows.strength

    def held(self, claims: Iterable[Claim], *, may_have_removed: bool) -> Steps[Mask]:
        """Return for each whether the fork or a claim gives it a conflicting lock."""
        is_held = np.zeros(len(self._rows), np.bool_)
        if self._fork is not None:
            with suppress(CrescandoError):  # The fork may have ended.
                is_held |= yield from self._differing(may_have_removed=may_have_removed)
        for claim in claims:
            if claim.strength < self._weakest or is_held.all():
                continue
            if isinstance(claim, ValueClaim):
                is_held |= self._listed(claim)
                continue
            with suppress(CrescandoError):  # Its expressions can also fail on a later version of a row.
                is_held |= yield from self._by_hashes(claim) if claim.hashed else self._by_predicate(claim)
        return is_held

    def _differing(self, *, may_have_removed: bool) -> Steps[Mask]:
        read = self._read((), (), _hashed(0, self._layout.refs))
        stored, forked = yield from read_forks(self._sender, read, [None, self._fork])
        if self._weakest <= LockStrength.NO_KEY_UPDATE:
            at = 1
        elif self._layout.key_indices or may_have_removed:
            at = 0  # Only a removed row has the strongest lock.
        else:
            return np.zeros(len(self._rows), np.bool_)
        is_changed = positions_in(np.sort(_column(forked, at)), _column(stored, at)) < 0
        return self._among(_column(stored, 0)[is_changed])

    def _listed(self, claim: ValueClaim) -> Mask:
        if claim.ids != self._rows.ids or claim.spares_existing:
            return np.zeros(len(self._rows), np.bool_)
        return positions_in(claim.hashes, self._hashes(claim.seed, claim.order)) >= 0

    def _by_hashes(self, claim: RowClaim) -> Steps[Mask]:
        assert claim.hashed is not None
        (indices, seed, hashes), layout = claim.hashed, claim.layout
        read = self._read((), (seed,), _hashed(0, [layout.refs[each] for each in indices]))
        (rows,) = yield from read_forks(self._sender, replace(read, schema=layout.schema), [self._fork])
        return self._among(_column(rows, 0)[positions_in(hashes, _column(rows, 1)) >= 0])

    def _by_predicate(self, claim: RowClaim) -> Steps[Mask]:
        assert claim.write is not None
        write, shape, layout = claim.write, claim.write.shape, self._layout
        tests = [] if shape.where is None else [shape.where]
        if claim.is_narrowed:
            if not shape.assignments:
                return np.zeros(len(self._rows), np.bool_)
            before = [layout.refs[layout.indices[each.column]] for each in shape.assignments]
            after, at = [each.term for each in shape.assignments], len(write.parameters)
            tests.append(condition("=", _hashed(at, before), _hashed(at, after)))
        read = self._read(tests, tuple(write.parameters), None)
        (matching,) = yield from read_forks(self._sender, read, [self._fork])
        return self._among(_column(matching, 0))

    def _read(self, tests: Sequence[Term], parameters: Values, output: Term | None) -> Request:
        """Return a read of the hash of each key, and of an `output`. The seed follows the `parameters`."""
        layout, (named, values), at = self._layout, self._predicate, len(parameters)
        assert named is not None
        outputs = [Projection("key", _hashed(at, [layout.refs[each] for each in self._indices]))]
        outputs += [] if output is None else [Projection("output", output)]
        where = conjunction([*conjuncts(shifted(named, at + 1)), *tests])
        shape = layout.shape(Kind.READ, where, projections=tuple(outputs))
        return Request(shape, (*parameters, self._seed, *values), (FULL_RING,), schema=layout.schema)

    @cached_property
    def _predicate(self) -> Predicate:
        """Selects the rows, and possibly others."""
        layout, columns = self._layout, self._rows.columns
        if layout.key_indices:
            return dense_range(layout, columns) or layout.among(
                self._indices, list(map(tuple, columns)), self._seed
            )
        names = [layout.schema.column_names[each] for each in self._indices]
        return layout.among_rows(list(zip(*columns, strict=True)), self._seed, names)

    def _among(self, hashes: Hashes) -> Mask:
        return positions_in(np.sort(hashes), self._hashes(self._seed, range(len(self._indices)))) >= 0

    def _hashes(self, seed: int, order: Iterable[int]) -> Hashes:
        types = [literal_type(self._layout.types[each]) for each in self._indices]
        values = [as_value(list(self._rows.columns[at]), types[at]) for at in order]
        hashes: Hashes = hash_rows([as_value([seed], DataType.INT64), *values]).data.view(np.uint64)
        return hashes


def _hashed(seed_index: int, terms: Sequence[Term]) -> Term:
    return Apply("hash_row", (Parameter(seed_index, DataType.INT64), *terms), DataType.INT64)


def _column(outcome: ReadOutcome, at: int) -> Hashes:
    parts = [page.columns[at].values.astype(np.int64) for page in outcome.pages]
    return np.concatenate([np.zeros(0, np.int64), *parts]).view(np.uint64)
