"""Operations of one shape that are asked for together: what is sent is what they would send one by one."""

import random
from collections import deque

import msgspec
import pytest

from crescando.compute.statement.shape import (
    decode_call,
    decode_shapes,
    encode_call,
    encode_calls,
    encode_parameters,
)
from crescando.errors import ClosedError
from crescando.roles.client.queue import RequestQueue
from crescando.roles.client.reads.direct import DirectReads
from crescando.roles.client.tracking.payload import ENCODE_BATCH, ReplicaOffsets, SubmissionBuilder
from crescando.roles.client.tracking.records import TokenBatch, TokenRequest, WriteBarrier
from crescando.roles.protocol.requests import Isolation, LoadEnd, Request, RequestBatch
from crescando.routing.batch import Submission
from crescando.types import FULL_RING, KeyRange, LoadId
from tests.roles.client.test_core import ME, S0, Desk, rows, wrote
from tests.roles.storage.test_core import add, insert, read_all
from tests.scale import quick_cases, scaled

RANGES: tuple[tuple[KeyRange, ...], ...] = ((FULL_RING,), (KeyRange(3, 3),), (KeyRange(1, 4), KeyRange(8, 9)))


def alike(rng: random.Random, n: int, isolation: Isolation = "sequential") -> RequestBatch:
    """Give n updates, or n reads, of constants of any length."""
    if rng.random() < 0.5:
        request = read_all()
        parameters: list[tuple[object, ...]] = [request.parameters] * n
    else:
        request = add(1, 1)
        parameters = [(rng.randrange(9), rng.choice((1, 200, 70_000, 1 << 40))) for _ in range(n)]
    ranges = [rng.choice(RANGES) for _ in range(n)] if rng.random() < 0.5 else [RANGES[0]] * n
    return RequestBatch(request.shape, parameters, ranges, isolation)


def asked(rng: random.Random) -> list[TokenBatch]:
    """Give single operations of all kinds, and operations of one shape, as they come."""
    found: list[TokenBatch] = []
    token = 0
    for _ in range(rng.randrange(1, 12)):
        n = rng.choice((2, 5, 60, 300, 700)) if rng.random() < 0.6 else 1
        if n > 1:
            kinds = (add(1, 1), read_all(), insert(3)) if rng.random() < 0.2 else (add(1, 1), read_all())
            mixed = [rng.choice(kinds) for _ in range(n)]
            found.append(TokenBatch(range(token, token + n), alike(rng, n) if rng.random() < 0.6 else mixed))
        else:
            found.append(TokenBatch.of_one(token, rng.choice((add(1, 1), read_all(), insert(3)))))
        token += n
    return found


def singles(some: list[TokenBatch]) -> list[TokenRequest]:
    return [one for each in some for one in each.pairs()]


def test_a_batch_expands_to_its_requests() -> None:
    some = alike(random.Random(1), 9)
    made = [
        Request(some.shape, parameters, ranges)
        for parameters, ranges in zip(some.parameters, some.ranges, strict=True)
    ]

    assert list(some) == made
    assert list(some[2:7]) == made[2:7]
    snapshot = alike(random.Random(1), 9, "snapshot")[3:]
    assert {snapshot.isolation, snapshot[0].isolation, snapshot[1:][0].isolation} == {"snapshot"}
    assert some[-1] == made[-1]
    assert len(some[2:7]) == 5
    with pytest.raises(IndexError):
        some[9]


@pytest.mark.parametrize("seed", range(8))
def test_payloads_end_to_end_are_those_made_one_by_one(seed: int) -> None:
    some = alike(random.Random(seed), 40)

    payload, lengths = encode_calls(seed, some.parameters)

    payloads = [encode_call(seed, encode_parameters(some.shape, each)) for each in some.parameters]
    assert payload == b"".join(payloads)
    assert lengths == list(map(len, payloads))


def told(sent: Submission) -> list[tuple[object, ...]]:
    """Give what the messages of a submission say; it may hold shapes that none of them has."""
    shapes = decode_shapes(sent.shared)
    found: list[tuple[object, ...]] = []
    for place in range(len(sent)):
        call = decode_call(sent.payload_of(place))
        header = sent.kind[place], sent.table[place], sent.replica_offset[place]
        found.append((*header, sent.ranges_of(place), shapes[call.shape], call.parameters, call.then))
    return found


@quick_cases(every=3)
@pytest.mark.parametrize("seed", range(scaled(30, 120)))
def test_submissions_hold_what_single_requests_would(seed: int) -> None:
    rng = random.Random(seed)
    some = asked(rng)
    n_max, bytes_max = rng.choice((7, 64, 512, 512)), rng.choice((60, 700, 2_500, 1 << 20))
    waiting = deque(some)
    expected = singles(some)

    while waiting:
        packing = SubmissionBuilder(waiting, n_max, bytes_max)
        n = len(packing)
        assert 0 < n <= n_max
        sent_bytes = list(
            map(len, map(packing.submission(ME, 7, 0, ReplicaOffsets(seed)).payload_of, range(n)))
        )
        assert sum(sent_bytes[:-1]) < bytes_max, "it was full before"
        mine, expected = expected[:n], expected[n:]
        assert list(packing.tokens) == [token for token, _ in mine]
        assert list(packing.requests) == [request for _, request in mine]
        alone = SubmissionBuilder(deque(TokenBatch.of_one(*each) for each in mine), n_max, 1 << 40)
        sent, same = (told(each.submission(ME, 7, 0, ReplicaOffsets(seed))) for each in (packing, alone))
        assert sent == same
        run, other = packing.sent_batch(7), alone.sent_batch(7)
        assert (run.states, run.ranges, list(run.tokens)) == (other.states, other.ranges, list(other.tokens))
    assert not expected


def test_a_long_batch_is_split_into_batches_of_the_submission_size() -> None:
    some = alike(random.Random(3), 100)
    waiting: deque[TokenBatch] = deque([TokenBatch.of_one(0, read_all()), TokenBatch(range(1, 101), some)])

    sizes = []
    while waiting:
        packing = SubmissionBuilder(waiting, 70, 1 << 20)
        sizes.append((len(packing), isinstance(packing.requests, RequestBatch)))

    assert sizes == [(1, False), (70, True), (30, True)]


def test_at_most_one_slice_is_encoded_beyond_what_fits(monkeypatch: pytest.MonkeyPatch) -> None:
    encoded: list[int] = []

    def counted(shape: int, parameters: list[tuple[object, ...]]) -> tuple[bytes, list[int]]:
        encoded.append(len(parameters))
        return encode_calls(shape, parameters)

    monkeypatch.setattr("crescando.roles.client.tracking.payload.encode_calls", counted)
    write = add(1, 1)
    long = RequestBatch(write.shape, [(1, "x" * 1_000)] * 2_000, [write.ranges] * 2_000, "sequential")

    packing = SubmissionBuilder(deque([TokenBatch(range(2_000), long)]), 4_096, 10_000)

    assert len(packing) == 10
    assert sum(encoded) <= len(packing) + ENCODE_BATCH


def requests_of(*some: TokenBatch, direct: DirectReads | None = None) -> RequestQueue:
    requests = RequestQueue(direct)  # type: ignore[arg-type]
    for each in some:
        (requests.append if each.requests[0].isolation == "sequential" else requests.append_direct)(each)
    return requests


@pytest.mark.parametrize("seed", range(scaled(10, 40)))
def test_queued_requests_are_counted_cancelled_and_dropped_individually(seed: int) -> None:
    rng = random.Random(seed)
    some = asked(rng)
    expected = singles(some)
    requests = requests_of(*some)
    assert len(requests) == len(expected)

    unwanted = {token for token, _ in expected if rng.random() < 0.3}
    gone = [token for token, _ in expected if token in unwanted]
    assert requests.cancel(unwanted) == gone
    left = [token for token, _ in expected if token not in gone]
    assert len(requests) == len(left)
    packed: list[int] = []
    while requests and rng.random() < 0.5:
        packed += requests.pack(len(packed) + 2, 50, 1 << 20)[1].tokens
        assert len(requests) == len(left) - len(packed)
    assert packed + requests.clear() == left
    assert len(requests) == 0


def test_reads_after_a_batch_of_writes_wait_for_its_last_write() -> None:
    seen: list[WriteBarrier] = []

    class Direct:
        def request(self, _: object, behind: WriteBarrier) -> None:
            seen.append(behind)

    write = add(1, 1)
    writes = TokenBatch(
        range(3), RequestBatch(write.shape, [write.parameters] * 3, [write.ranges] * 3, "sequential")
    )
    snapshot = msgspec.structs.replace(read_all(), isolation="snapshot")
    requests = requests_of(writes, TokenBatch.of_one(3, snapshot), direct=Direct())  # type: ignore[arg-type]
    assert seen[0].written is None

    requests.pack(10, 100, 1 << 20)

    assert seen[0].written == 12
    assert requests.last_write == 12


@pytest.mark.parametrize(
    ("cancelled", "numbers"), [({0}, [0, 10, 11]), ({1}, [10, 10, 11]), ({0, 1, 2}, [0, 0, 0])]
)
def test_reads_behind_a_cancelled_write_wait_for_the_write_before_it(cancelled, numbers) -> None:
    seen: list[WriteBarrier] = []

    class Direct:
        def request(self, _: object, behind: WriteBarrier) -> None:
            seen.append(behind)

    snapshot = msgspec.structs.replace(read_all(), isolation="snapshot")
    pairs = ((TokenBatch.of_one(n, add(1, 1)), TokenBatch.of_one(n + 3, snapshot)) for n in range(3))
    requests = requests_of(*(each for pair in pairs for each in pair), direct=Direct())

    assert requests.cancel(cancelled) == sorted(cancelled)
    if requests:
        requests.pack(10, 100, 1 << 20)

    assert [each.written for each in seen] == numbers


def reads(tokens: range, isolation: Isolation) -> TokenBatch:
    """Give reads of everything."""
    n = len(tokens)
    return TokenBatch(tokens, RequestBatch(read_all().shape, [()] * n, [(FULL_RING,)] * n, isolation))


@pytest.mark.parametrize("n_writes", [0, 2])
def test_reads_submitted_together_are_no_writes_to_wait_for(n_writes: int) -> None:
    seen: list[WriteBarrier] = []

    class Direct:
        def request(self, _: object, behind: WriteBarrier) -> None:
            seen.append(behind)

    mixed = TokenBatch(range(3, 7), [read_all()] * (4 - n_writes) + [add(1, 1)] * n_writes)
    snapshot = msgspec.structs.replace(read_all(), isolation="snapshot")
    requests = requests_of(
        reads(range(3), "sequential"), mixed, TokenBatch.of_one(7, snapshot), direct=Direct()
    )  # type: ignore[arg-type]

    requests.pack(10, 100, 1 << 20)

    assert requests.last_write == (16 if n_writes else 0)
    assert seen[0].written == requests.last_write


@pytest.mark.parametrize(
    ("route", "odd"),
    [
        ("snapshot", {"isolation": "snapshot"}),
        ("load", {"load": LoadEnd("publish", LoadId(ME, 1), 1, "job", 1)}),
    ],
)
def test_a_batch_is_split_where_its_route_changes(route: str, odd: dict[str, object]) -> None:
    read, other = read_all(), msgspec.structs.replace(read_all(), **odd)

    parts = TokenBatch(range(4), [read, other, other, read]).split_by_route()

    assert [(name, part.pairs()) for name, part in parts] == [
        ("sequential", [(0, read)]),
        (route, [(1, other), (2, other)]),
        ("sequential", [(3, read)]),
    ]


def test_a_client_submits_a_batch_and_reports_each_outcome() -> None:
    desk = Desk(connected=(S0,))
    desk.core.request_batch(reads(range(2, 5), "sequential"))
    desk.core.request(5, msgspec.structs.replace(add(1, 1), ranges=(FULL_RING,)))
    desk.flush()
    assert desk.core.n_in_flight == 4
    assert desk.core.numbers() == {2: 2, 3: 3, 4: 4, 5: 5}

    desk.tell(S0, rows(3, (FULL_RING,), 7, at=10))
    desk.tell(S0, wrote(5, FULL_RING, at=12))
    desk.stable(5)

    assert [desk.outcome(token) is not None for token in range(2, 6)] == [False, True, False, True]
    assert desk.outcome(3).latest == 10
    assert desk.core.n_in_flight == 2


@pytest.mark.parametrize("isolation", ["snapshot", "basic"])
def test_out_of_band_reads_of_a_batch_are_tracked_individually(isolation: Isolation) -> None:
    desk = Desk(connected=(S0,))
    desk.core.request_batch(reads(range(2, 5), isolation))

    assert desk.core.n_in_flight == 3
    assert not desk.core._requests
    assert len(desk.core._direct) == 3


def test_a_closed_client_fails_each_request_of_a_batch() -> None:
    desk = Desk(connected=(S0,))
    desk.core._closed = "it is over"
    desk.core.request_batch(reads(range(2, 4), "sequential"))
    desk.flush()

    assert [isinstance(desk.outcome(token), ClosedError) for token in (2, 3)] == [True, True]
