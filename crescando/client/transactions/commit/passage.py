"""Let a commit pass the fences that other sessions hold on its tables.

A fork differs from its table exactly in the rows that its transaction has written. A commit proves that its
own rows, and the keys that it has looked up, are equal in both. It then has the same effect on both, and
writes both.

For example, transaction T has forked a table and updated row 1, and another session commits an update::

                 table          T's fork       the commit
    row 1        stock = 5      stock = 0      differs: it waits for T, or has a conflict
    row 2        stock = 8      stock = 8      equal: it sets stock = 7 in both

When T commits, the fork replaces the table, and so keeps the other session's update of row 2.
"""

from collections.abc import Callable, Container, Iterator, Sequence
from itertools import chain, count
from typing import NamedTuple

from msgspec.structs import replace

from crescando.catalog.constraints import Check
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.waiting import Steps
from crescando.client.locks.statements.fences import fence_guards, written_keys
from crescando.client.transactions.buffer.layout import TableLayout, layout_of
from crescando.client.transactions.buffer.reads import ReadSet, digest_of
from crescando.client.transactions.sender import Sender
from crescando.common.scopes import merged
from crescando.compute.expressions.row_hash import WORD
from crescando.compute.statement.shape import Aggregate, Apply, Kind, Parameter, Shape, Term
from crescando.engine.validate import columns_of
from crescando.errors import ConflictError, ReadFailedError
from crescando.roles.protocol.commits import decode_certificate, encode_certificate
from crescando.roles.protocol.requests import BatchStep, Request
from crescando.schema import DataType, TableSchema

FORK_VERSION = 1
"""A fork is not redefined while other sessions can write its table."""


class Passage(NamedTuple):
    """The further steps of a commit: `checks` whose digests add up to 0, and `writes` to forks."""

    checks: list[Request]
    writes: list[Request]

    def is_open(self, session: Dispatcher) -> Steps[bool]:
        """Return whether the checks hold now."""
        try:
            outcomes = yield from ReadSet.run_unrecorded(Sender(session), self.checks)
        except ConflictError, ReadFailedError:
            return False
        return not sum(map(digest_of, outcomes)) & WORD

    def added_to(self, commit: Request) -> Request:
        """Return a commit with these steps. Its own writes keep their numbers."""
        own = steps_of(commit)
        n_checks = sum(each.shape.kind is Kind.READ for each in own)
        steps = [*own[:n_checks], *self.checks, *own[n_checks:], *self.writes]
        ranges = tuple(each.ranges for each in steps)
        certificate = replace(decode_certificate(commit.entry), ranges=ranges, avoids_fence=True)
        return replace(
            commit,
            ranges=merged(chain.from_iterable(ranges)),
            steps=tuple(BatchStep(each.shape, each.parameters, each.schema) for each in steps),
            entry=encode_certificate(certificate),
        )


def steps_of(commit: Request) -> list[Request]:
    """Return the checks and writes of a commit."""
    pairs = zip(commit.steps, decode_certificate(commit.entry).ranges, strict=True)
    return [Request(step.shape, step.parameters, ranges, schema=step.schema) for step, ranges in pairs]


def passage_for(
    session: Dispatcher,
    steps: Sequence[Request],
    *,
    compares: bool = True,
    held: Container[int] = (),
    unreserved: Container[int] = (),
) -> Passage | None:
    """Return how some checks and writes can pass the fences of their tables, or None if they must wait.

    Unless it `compares`, forks are ignored. So are the fences of the tables that the caller has `held`,
    and `Fence.reserved` of the `unreserved` ones.
    """
    passage, seeds = Passage([], []), count(int.from_bytes(session.nonce()[:7])).__next__
    writes = [each for each in steps if each.shape.kind is not Kind.READ and not _is_void(each)]
    for table in {x.schema.id: x.schema for x in steps if x.schema and x.schema.fence}.values():
        assert table.fence is not None
        if table.id in held:
            continue
        layout, own = layout_of(session, table), [each for each in writes if each.shape.table == table.id]
        for fence in filter(None, (table.fence, None if table.id in unreserved else table.fence.reserved)):
            if (guards := fence_guards(layout, fence, own, seeds())) is None:
                return None
            passage.checks.extend(each.check() for each in guards)
        for fork in table.fence.forks if compares and writes else ():
            for step in (each for each in steps if each.shape.table == table.id and not _is_void(each)):
                passage.checks.extend(_comparison(layout, fork, step, seeds))
            passage.writes.extend(on_fork(each, fork) for each in own)
    return passage


def on_fork(request: Request, fork: int) -> Request:
    """Return a request for a fork of its table."""
    shape = replace(request.shape, table=fork, schema_version=FORK_VERSION, returning=(), names=0)
    return Request(shape, request.parameters, request.ranges)


def _is_void(request: Request) -> bool:
    return type(request.shape.where) is Parameter and request.parameters == (False,)


def _comparison(layout: TableLayout, fork: int, step: Request, seeds: Callable[[], int]) -> Iterator[Request]:
    """Yield two checks that cancel out if the rows of a step are equal in the table and in a fork."""
    compared: Sequence[Term] = layout.refs
    if step.shape.kind is Kind.READ:
        # Any other read only places the commit before the fork's.
        keys = _constrained_ids(layout.schema)
        if not keys or (step.shape.where is not None and keys.isdisjoint(columns_of(step.shape.where))):
            return
        compared = [each for each in layout.refs if each.column in keys]
    elif step.shape.columns:
        if (keyed := written_keys(layout, step, seeds())) is None:
            return
        step = keyed
    int64, parameters = DataType.INT64, (*step.parameters, seeds())
    hashed = Apply("hash_row", (Parameter(len(step.parameters), int64), *compared), int64)

    def check(term: Term) -> Request:
        shape: Shape = layout.shared_shape(
            Kind.READ, step.shape.where, aggregates=(Aggregate("sum", term, "digest"),)
        )
        return Request(shape, parameters, step.ranges, schema=layout.schema)

    yield check(hashed)
    yield on_fork(check(Apply("neg", (hashed,), int64)), fork)


def _constrained_ids(table: TableSchema) -> set[int]:
    """Return the columns by which clients look rows up in order to enforce constraints."""
    keys = [each.columns for each in table.enforced if not isinstance(each, Check)]
    keys += [each.key.references for each in table.referenced_by]
    return {table.column(name).id for name in chain(*keys, table.declared_key if keys else ())}
