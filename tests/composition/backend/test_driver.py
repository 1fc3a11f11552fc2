"""Operations without an outcome are settled once, alone or with those they were submitted with."""

import random
from typing import Any

import pytest

from crescando.client.futures.pending import Pending
from crescando.composition.backend.driver import PendingOperations
from crescando.errors import OperationError
from crescando.roles.client.tracking.records import ExecutedBatch
from crescando.roles.protocol.requests import MultiPartRead
from crescando.types import Position
from tests.scale import scaled

GONE = OperationError("nobody knows")


def submitted(rng: random.Random) -> tuple[PendingOperations, dict[int, Pending]]:
    """Return operations that each have a waiter."""
    waiting = {token: Pending(number=token) for token in range(1, rng.randrange(40, 50))}
    for pending in waiting.values():
        pending.add_done_callback(lambda _: None)
    return PendingOperations(waiting), waiting


@pytest.mark.parametrize("seed", range(scaled(20, 80)))
def test_each_is_settled_once_however_it_is_told(seed: int) -> None:
    rng = random.Random(seed)
    operations, waiting = submitted(rng)
    expected: dict[int, Any] = {}
    stable: set[int] = set()
    told: list[int] = []
    while len(operations):
        first = rng.randrange(1, len(waiting) + 1)
        last = min(first + rng.choice((1, 2, 6, 20)), len(waiting) + 1)
        tokens: Any = range(first, last)
        how = rng.random()
        if how < 0.3:
            operations.settle_stable(rng.choice((tokens, list(tokens))))
            assert all(waiting[token].stable.done() for token in tokens)
            stable.update(token for token in tokens if token not in expected)
            assert not any(
                waiting[token].stable.done()
                for token in waiting
                if token not in stable and token not in expected
            )
        elif how < 0.8:
            tokens = rng.choice((tokens, list(tokens), sorted(rng.sample(tokens, (len(tokens) + 1) // 2))))
            outcomes = [MultiPartRead(Position(100 * token)) for token in tokens]
            found = operations.settle(ExecutedBatch(tokens, outcomes))
            fresh = [token for token in tokens if token not in expected]
            assert sorted(each.number for each in found) == fresh
            told += fresh
            expected |= {token: 100 * token for token in fresh}
        else:
            found = operations.fail(first, GONE)
            assert [each.number for each in found] == ([] if first in expected else [first])
            told += [first] if first not in expected else []
            expected.setdefault(first, GONE)
        assert len(operations) == len(waiting) - len(expected)
        assert all((token in operations) == (token not in expected) for token in waiting)

    assert sorted(told) == sorted(waiting)
    for token, pending in waiting.items():
        error = pending.exception()
        assert (error or pending.result().position) == expected[token]


def test_what_is_left_fails_together() -> None:
    operations, waiting = submitted(random.Random(5))
    operations.settle(ExecutedBatch((1, 2), [MultiPartRead(Position(7))] * 2))

    operations.fail_all(GONE)

    assert not operations
    assert operations.settle(ExecutedBatch((3,), [MultiPartRead(Position(8))])) == []
    assert [pending.exception() for pending in waiting.values()] == [None, None] + [GONE] * (len(waiting) - 2)


def test_the_first_that_has_no_outcome_is_waited_for() -> None:
    operations, waiting = submitted(random.Random(6))
    assert operations.oldest() is waiting[1]
    operations.settle(ExecutedBatch(range(1, 12), [MultiPartRead(Position(7))] * 11))
    assert operations.oldest() is waiting[12]
    assert PendingOperations().oldest() is None
