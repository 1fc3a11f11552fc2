"""Requests packed into submissions: no more than one may hold, whatever it is that takes the room."""

from collections import deque

import pytest

from crescando.compute.statement.shape import ColumnRef, Kind, Projection, Shape
from crescando.roles.client.tracking.payload import ENCODINGS_MAX, ReplicaOffsets, SubmissionBuilder
from crescando.roles.client.tracking.records import TokenBatch
from crescando.roles.protocol.requests import Request
from crescando.routing.batch import submission_error
from crescando.schema import DataType
from crescando.types import FULL_RING, KeyRange, ProcessId

BYTES_MAX = 1 << 20
LONG = 100_000


def reads(n: int) -> deque[TokenBatch]:
    """Give reads of which each is a long statement of its own."""
    names = [str(number) + "x" * LONG for number in range(n)]
    shapes = [
        Shape(Kind.READ, 1, 1, projections=(Projection(name, ColumnRef(1, DataType.INT64)),))
        for name in names
    ]
    return deque(
        TokenBatch.of_one(token, Request(shape, (), (FULL_RING,))) for token, shape in enumerate(shapes)
    )


def test_long_statements_count_as_what_they_bring_does() -> None:
    waiting = reads(50)
    taken: list[int] = []
    n_packed = 0
    while waiting:
        packing = SubmissionBuilder(waiting, 1024, BYTES_MAX)
        assert len(packing)
        assert sum(len(request.shape.encode()) for request in packing.requests) < BYTES_MAX + 2 * LONG
        taken += packing.tokens
        n_packed += 1

    assert taken == list(range(50))
    assert n_packed <= 6


def test_one_statement_many_times_counts_once() -> None:
    (request,) = reads(1)[0].requests
    packing = SubmissionBuilder(
        deque(TokenBatch.of_one(token, request) for token in range(200)), 1024, BYTES_MAX
    )

    assert len(packing) == 200


@pytest.mark.parametrize("key_range", [FULL_RING, KeyRange(FULL_RING.high, FULL_RING.high), KeyRange(3, 9)])
@pytest.mark.parametrize(
    "shape", [Shape(Kind.READ, 4, 1), Shape(Kind.DELETE, 5, 1), Shape(Kind.INSERT, 6, 1, columns=(0,))]
)
def test_a_lone_message_equals_the_first_of_a_batch(shape, key_range):
    requests, me = [Request(shape, (7,), (key_range,))] * 2, ProcessId("client", "c")
    lone, batch = (
        SubmissionBuilder(deque([TokenBatch(range(2), requests)]), n, BYTES_MAX).submission(
            me, 8, 2, ReplicaOffsets(1)
        )
        for n in (1, 2)
    )
    assert (len(lone), len(batch), submission_error(lone)) == (1, 2, "")
    assert (lone.message(0), lone.shared, lone.acknowledged) == (batch.message(0), batch.shared, 2)


def test_the_encoding_cache_is_bounded_and_never_stale():
    encodings, me = {}, ProcessId("client", "c")
    for table in range(2 * ENCODINGS_MAX):
        request = Request(Shape(Kind.READ, table, 1), (), (FULL_RING,))
        for _ in range(2):
            packing = SubmissionBuilder(deque([TokenBatch.of_one(0, request)]), 1, BYTES_MAX, encodings)
            assert request.shape.encode() in packing.submission(me, 1, 0, ReplicaOffsets(1)).shared
        assert 0 < len(encodings) <= ENCODINGS_MAX
