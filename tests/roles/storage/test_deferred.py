"""The storage role runs cycles while deferred scans are unfinished."""

import pytest

from crescando.engine.base import Lane, Results
from crescando.engine.scan import generations
from crescando.roles.protocol.messages import CancelReads, Inquire, InquiryReply
from crescando.roles.storage.scheduler.deferred import (
    CYCLE_ALLOWANCE_S,
    GATHERING_CYCLES,
    PROGRAM_ALLOWANCE_S,
    SCANS_MAX,
    DeferredScans,
    SliceResult,
)
from tests.compute.compiled import using
from tests.roles.stage import sent
from tests.roles.storage.test_core import ALICE, BOB, WORK, Desk, add, counts, insert, read_all


class DeferringDesk(Desk):
    """Holds the slices back until a test runs them."""

    def __init__(self, n_rows=40, *, as_programs=False):
        self.slices = []
        super().__init__()
        self.engine._chooser.long_rows = 0
        self.engine._chooser.can_be_programs = lambda *_: as_programs
        self.deliver(ALICE, 1, insert(*range(n_rows)))
        self.run()

    def flush(self):
        output = super().flush()
        if output.background is not None:
            self.slices.append(output.background)
        assert len(self.slices) == len({each.scan for each in self.slices})
        return output

    def slice(self):
        self.slices.sort(key=lambda each: each.served_s)  # As `Readers` does.
        self.core.on_executed(self.slices.pop(0).run(self.engine), self.now_s)
        return self.run()

    def finish(self):
        results = []
        while self.slices:
            results += self.slice()
        return results


def totals(results):
    """Return the sum of `v` that each read saw, in order of completion."""
    return [
        (each.to.node, number, int(rows.columns[1].values[start:stop].sum()))
        for each in results
        for rows in each.rows
        for number, start, stop in zip(rows.number.tolist(), rows.offsets, rows.offsets[1:], strict=False)
    ]


@pytest.fixture(params=[False, True], ids=["cycles", "programs"])
def desk(request):
    with using("numba"):
        yield DeferringDesk(as_programs=request.param)


def test_a_write_completes_before_an_earlier_long_read_that_does_not_see_it(desk):
    desk.deliver(ALICE, 2, read_all())
    assert desk.run() == []
    desk.deliver(BOB, 1, add(5, 1), read_all())

    assert [counts(each) for each in desk.run()] == [[(1, 1)]]

    (answer,) = sent(desk.tell(ALICE, Inquire(1, (2,))), InquiryReply)
    assert [each.number for each in answer.queued] == [2]
    assert (desk.core.is_idle, desk.core.n_queued) == (False, 2)
    assert desk.core.n_bytes_queued > 0
    assert sorted(totals(desk.finish())) == [("alice", 2, 7_800), ("bob", 2, 7_805)]
    assert (desk.core.is_idle, desk.core.n_queued, desk.core.n_bytes_queued) == (True, 0, 0)
    assert not desk.engine.deferred()


def test_a_scan_starts_only_after_the_cycle_with_its_writes_has_ended(desk):
    desk.deliver(ALICE, 2, add(5, 1), read_all())
    desk.flush()
    executed = desk.work.pop().run(desk.engine)

    assert desk.flush().background is None
    desk.core.on_executed(executed, 0.0)
    assert desk.flush().background is not None


def test_cancellation_reaches_running_waiting_and_not_yet_deferred_reads(desk):
    desk.deliver(ALICE, 2, read_all(), read_all())
    desk.run()
    desk.deliver(ALICE, 4, read_all(), read_all())
    desk.run()
    desk.deliver(ALICE, 6, read_all())
    assert desk.flush().execute is not None

    assert not sent(desk.tell(ALICE, CancelReads((2, 4, 6))), Results)

    assert sorted(number for _, number, _ in totals(desk.run() + desk.finish())) == [3, 5]
    assert desk.core.is_idle


def test_a_scan_whose_reads_are_all_cancelled_ends_with_its_slice():
    desk = DeferringDesk(400)
    desk.deliver(ALICE, 2, read_all(), read_all())
    desk.run()
    desk.slice()

    desk.tell(ALICE, CancelReads((2, 3)))

    assert desk.slice() == []
    assert desk.core.is_idle


def test_a_short_scan_overtakes_a_long_one():
    desk = DeferringDesk(400)
    desk.deliver(ALICE, 2, read_all(), read_all())
    desk.run()
    desk.engine._chooser.can_be_programs = lambda *_: True
    with using("numba"):
        desk.deliver(BOB, 1, WORK._where("read_by_group", (1,)))
        desk.run()

    assert [node for node, _, _ in totals(desk.finish())] == ["bob", "alice", "alice"]


def test_cycles_wait_while_too_many_scans_are_unfinished(monkeypatch):
    monkeypatch.setattr(generations, "READS_MAX", 1)
    desk = DeferringDesk()
    for number in range(SCANS_MAX):
        desk.deliver(ALICE, 2 + number, read_all())
        desk.run()
    desk.deliver(BOB, 1, add(5, 1))

    assert desk.run() == []
    results = desk.finish()
    assert [counts(each) for each in results if each.written] == [[(1, 1)]]
    assert [total for _, _, total in totals(results)] == [7_800] * SCANS_MAX


def test_a_scan_starts_although_operations_keep_arriving(desk):
    desk.deliver(ALICE, 2, read_all())
    desk.flush()
    for number in range(1, GATHERING_CYCLES + 2):
        assert not desk.slices
        desk.deliver(BOB, number, add(1, 1))
        desk.execute()
        desk.work[0].defers = False  # As for a brief cycle in the event loop.
    assert desk.slices


class EndlessScan:
    n_reads = 1

    def __init__(self, *lane):
        self.lane = Lane(*lane)

    def start(self):
        pass


def begun_slices(scheduler, *scans):
    scheduler.on_cycle(scans, 0)
    scheduler.between_cycles((), has_queued=False)
    return list(iter(scheduler.next_slice, None))


def test_waiting_joins_never_delay_cycles():
    scheduler = DeferredScans()
    begun_slices(scheduler, *(EndlessScan(None, True) for _ in range(4 * SCANS_MAX)))

    assert not scheduler.is_saturated


@pytest.mark.parametrize(
    ("lane", "allowance_s"), [((0,), CYCLE_ALLOWANCE_S), ((None, True), PROGRAM_ALLOWANCE_S)]
)
def test_a_scan_waits_only_for_the_allowance_of_an_endless_one_in_its_lane(lane, allowance_s):
    scheduler, first, second = DeferredScans(), EndlessScan(*lane), EndlessScan(*lane)
    (running,) = begun_slices(scheduler, first, second)
    assert running.others_wait()

    for expected in [first], [first, second]:
        scheduler.on_sliced(SliceResult(first, [], allowance_s * 0.6))
        assert [each.scan for each in begun_slices(scheduler)] == expected
    assert not running.others_wait()


def test_a_scan_that_waits_for_memory_delays_no_other_of_its_lane():
    scheduler, first, second = DeferredScans(), EndlessScan(0), EndlessScan(0)
    begun_slices(scheduler, first, second)
    first.is_waiting = True

    assert [each.scan for each in begun_slices(scheduler)] == [second]
