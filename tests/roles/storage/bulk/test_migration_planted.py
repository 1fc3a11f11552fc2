"""Faults planted into the copying of ranges, each of which the walks of `test_moves` find."""

from collections.abc import Callable, Sequence
from typing import Any

import pytest

from crescando.common.scopes import cut, subtract
from crescando.compute.statement.operations import Entry
from crescando.engine.base import Engine
from crescando.errors import CrescandoError
from crescando.roles.storage.bulk import migration_worker as areas
from crescando.roles.storage.bulk.migration import RangeTransfers
from crescando.roles.storage.bulk.migration_receiver import IncomingTransfer
from crescando.roles.storage.bulk.migration_sender import OutgoingTransfer
from crescando.roles.storage.bulk.migration_worker import Barrier, SetRanges, TakeSnapshot, TransferWorker
from crescando.roles.storage.cycles import CycleResult, CycleWork
from crescando.roles.storage.reporting import Reporter
from tests.roles.storage.bulk import test_migration as test_moves
from tests.scale import quick_cases

SEEDS = 40

Patch = Callable[[type, str, Callable[..., Any]], None]


def deletes_at_the_beginning(patch: Patch) -> None:
    """The sender gives a range up as soon as it has its image, not at the end of the change."""
    carry_out = TransferWorker.apply

    def early(self: TransferWorker, step: Barrier, engine: Engine) -> None:
        carry_out(self, step, engine)
        if isinstance(step, TakeSnapshot):
            engine.set_ranges(cut(subtract(self._held, step.scope), ()))

    patch(TransferWorker, "apply", early)


def never_deletes(patch: Patch) -> None:
    """Whoever owns a range no more keeps its rows."""
    recut = TransferWorker._set_ranges

    def keep(self: TransferWorker, step: SetRanges, engine: Engine) -> None:
        recut(self, SetRanges(step.owned, (*self._held, *step.wanted), step.borders, step.is_first), engine)

    patch(TransferWorker, "_set_ranges", keep)


def exports_before_its_batch(patch: Patch) -> None:
    """The image is taken at the beginning of the cycle: it misses the updates before it there."""
    run = CycleWork.run

    def hasty(self: CycleWork, engine: Engine, clock: Any = None) -> CycleResult:
        order = sorted(range(len(self.steps)), key=lambda at: not isinstance(self.steps[at], TakeSnapshot))
        steps = tuple(self.steps[at] for at in order)
        sizes = tuple(self.written_bytes[at] for at in order)
        return run(_replaced(self, steps, sizes), engine, clock)

    patch(CycleWork, "run", hasty)


def _replaced(work: CycleWork, steps: tuple[Any, ...], sizes: tuple[int, ...]) -> CycleWork:
    return CycleWork(
        steps,
        work.upto,
        work.cancelled,
        work.explains,
        work.measures,
        work.maintenance,
        sizes,
        work.transfers,
    )


def forgets_what_came_while_it_caught_up(patch: Patch) -> None:
    """What is executed when all rows have arrived goes into no log."""
    note = TransferWorker.record

    def forgetful(self: TransferWorker, entries: Sequence[Entry], n_bytes: int) -> None:
        if not any(area.has_all_chunks and area.engine is not None for area in self._shadows.values()):
            note(self, entries, n_bytes)

    patch(TransferWorker, "record", forgetful)


def opens_its_log_late(patch: Patch) -> None:
    """What shares the cycle with the beginning of the change goes into no log."""
    note = TransferWorker.record

    def late(self: TransferWorker, entries: Sequence[Entry], n_bytes: int) -> None:
        if all(area.log or area.n_imported for area in self._shadows.values()) or self._turn % 2:
            note(self, entries, n_bytes)

    patch(TransferWorker, "record", late)


def replays_twice(patch: Patch) -> None:
    """The first operations of a log are executed twice."""
    replay = areas._replay

    def twice(area: Any, engine: Engine, operations_max: int) -> Any:
        again = [logged for logged in area.log if isinstance(logged.work, tuple)][:1]
        done = replay(area, engine, operations_max)
        for logged in again:
            engine.execute(logged.work)
        return done

    patch(areas, "_replay", twice)  # type: ignore[arg-type]


def is_ready_too_soon(patch: Patch) -> None:
    """The receiver takes the area over although one step of the log is left."""
    replay = areas._replay

    def hasty(area: Any, engine: Engine, operations_max: int) -> Any:
        done = replay(area, engine, 1)
        if len(area.log) == 1:
            area.log.clear()
        return done

    patch(areas, "_replay", hasty)  # type: ignore[arg-type]


def says_ready_with_the_last_parcel(patch: Patch) -> None:
    """Ready is said when everything has arrived, whether or not it is executed."""
    verdict = IncomingTransfer.verdict

    def hasty(self: IncomingTransfer, now_s: float, *, is_full: bool) -> Any:
        if not self.has_verdict and self.has_begun and self.has_all_chunks:
            self.has_verdict = True
            return areas_ready(self)
        return verdict(self, now_s, is_full=is_full)

    patch(IncomingTransfer, "verdict", hasty)


def areas_ready(incoming: IncomingTransfer) -> Any:
    from crescando.routing.rubberband import Ready

    return Ready(incoming.transfer_id.change, incoming.transfer_id.number)


def forgets_outcomes_that_came_along(patch: Patch) -> None:
    """Outcomes that come with a range are thrown away."""
    patch(Reporter, "keep_transferred", lambda self, outcomes, now_s: None)


def forgets_outcomes_of_the_log(patch: Patch) -> None:
    """What the log's writes did is thrown away."""
    patch(Reporter, "keep_replayed", lambda self, results: None)


def skips_a_piece_after_a_lost_session(patch: Patch) -> None:
    """A new session goes on behind what was on its way when the old one was lost."""
    end_session = OutgoingTransfer.on_disconnected

    def careless(self: OutgoingTransfer) -> None:
        sent = self._next
        end_session(self)
        self._next = sent

    patch(OutgoingTransfer, "on_disconnected", careless)


def copies_from_one_that_receives(patch: Patch) -> None:
    """A queued copy begins at once, though its sender holds nothing of it yet."""
    follow = RangeTransfers.on_config

    class Hasty:
        def __init__(self, inner: Any) -> None:
            self._inner = inner

        def __getattr__(self, name: str) -> Any:
            return getattr(self._inner, name)

        def transfers(self, process: Any) -> Any:
            return tuple(each._replace(awaited=()) for each in self._inner.transfers(process))

    patch(RangeTransfers, "on_config", lambda self, layout, at, now_s: follow(self, Hasty(layout), at, now_s))


def cuts_areas_by_their_first_borders(patch: Patch) -> None:
    """An area that is open is not cut anew when another change begins."""
    note = TransferWorker._record

    def blind(self: TransferWorker, logged: Any) -> None:
        if not isinstance(logged.work, SetRanges):
            note(self, logged)

    patch(TransferWorker, "_record", blind)


PLANTS = {
    deletes_at_the_beginning: 0,
    never_deletes: 0,
    exports_before_its_batch: 2,
    forgets_what_came_while_it_caught_up: 1,
    opens_its_log_late: 1,
    replays_twice: 7,
    is_ready_too_soon: 1,
    says_ready_with_the_last_parcel: 1,
    forgets_outcomes_that_came_along: 0,
    forgets_outcomes_of_the_log: 1,
    skips_a_piece_after_a_lost_session: 3,
    copies_from_one_that_receives: 1,
    cuts_areas_by_their_first_borders: 1,
}


@quick_cases(every=4)
@pytest.mark.parametrize("plant", PLANTS, ids=lambda plant: plant.__name__)
def test_a_planted_fault_is_found(plant: Callable[[Patch], None], monkeypatch: pytest.MonkeyPatch) -> None:
    plant(monkeypatch.setattr)

    # Start at the seed known to expose the fault; the others cover changes to the walk.
    for seed in dict.fromkeys((PLANTS[plant], *range(SEEDS))):
        try:
            test_moves.walk(seed)
        except AssertionError, CrescandoError, LookupError, ValueError:
            return
    pytest.fail(f"not found in {SEEDS} seeds: {plant.__doc__}")
