"""The demo with a real store: it passes, and it fails as soon as one replica forgets one write."""

from collections.abc import Sequence

import pytest

from crescando.compute.statement.operations import Entry
from crescando.compute.statement.shape import Kind, Operation
from crescando.engine.base import Cancelled, Results
from crescando.engine.scan.engine import ScanEngine
from crescando.tools.demo.progress import NoProgress
from crescando.tools.demo.runner import DemoPlan, run
from tests.scale import full_only

PLAN = DemoPlan(seed=11, operations=3_000, agents=4, rows=6_000)


@pytest.mark.slow
def test_real_store_passes() -> None:
    report = run(PLAN, NoProgress())

    assert report.failures() == (), report.summary.messages
    assert report.summary.n_checked == PLAN.operations
    assert report.summary.n_replicas == 9


@full_only
@pytest.mark.slow
def test_one_write_forgotten_by_one_replica_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    whole = ScanEngine.execute
    forgetful: list[ScanEngine] = []
    forgotten: list[Operation] = []

    def execute(
        self: ScanEngine, entries: Sequence[Entry], cancelled: Cancelled | None = None
    ) -> list[Results]:
        # The engine of one storage process leaves out one insert that comes in mid-run.
        if not forgetful:
            forgetful.append(self)
        if self is forgetful[0] and not forgotten:
            # Inserts come one by one, other operations in runs.
            inserts = [
                one
                for one in entries
                if isinstance(one, Operation)
                and one.shape.kind is Kind.INSERT
                and len(one.parameters[0]) == 4
            ]
            forgotten.extend(inserts[:1])
            return whole(
                self, [one for one in entries if not any(one is lost for lost in forgotten)], cancelled
            )
        return whole(self, entries, cancelled)

    monkeypatch.setattr(ScanEngine, "execute", execute)

    report = run(PLAN, NoProgress())

    assert forgotten
    assert report.failures() != ()
    assert report.summary.answers_differ or report.summary.replicas_differ
