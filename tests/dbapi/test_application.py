"""One FastAPI service with an ORM and migrations behaves alike embedded, on the server and on PostgreSQL."""

from contextlib import ExitStack

import pytest
from sqlalchemy import text

from benchmarks.orm import __main__ as benchmark
from benchmarks.orm import checks, operations, service
from benchmarks.orm.targets import NAMES, started
from tests.system import missing

pytestmark = pytest.mark.slow

N_ROWS = 2000


@pytest.fixture(autouse=True)
def small_batches(monkeypatch):
    monkeypatch.setattr(operations, "MANY", 20)
    monkeypatch.setattr(operations, "SINGLES", 1)
    monkeypatch.setattr(checks, "BATCH", 5)


def test_results_are_equal_and_no_request_fails(tmp_path, capsys):
    names = [name for name in NAMES if name != "postgres" or not missing("postgres")]
    options = f"--rows {N_ROWS} --rounds 1 --requests 10".split()

    status = benchmark.main([*options, "--out", str(tmp_path / "orm.json"), "--only", *names])

    assert status == 0, capsys.readouterr().out


def test_one_wrong_row_is_noticed():
    with ExitStack() as stack:
        targets = {name: stack.enter_context(started(name, N_ROWS)) for name in ("embedded", "async")}
        fault = text("UPDATE events SET duration = duration + interval '1 microsecond' WHERE id = 400")
        targets["async"].run(lambda session: session.execute(fault).close())

        assert [each.partition(":")[0] for each in benchmark.compare(targets, N_ROWS)] == ["days"]


def test_a_failed_request_and_a_lost_increment_are_noticed(monkeypatch):
    def increment(session, name: str) -> int:
        return 1

    def claim(session) -> None:
        session.execute(text("SELECT * FROM nowhere"))

    # The first route with a path serves it.
    monkeypatch.setattr(service, "ROUTES", [increment, claim, *service.ROUTES])
    with started("embedded", N_ROWS) as target:
        _, failures = checks.under_load(target, N_ROWS, 5)

    assert {" ".join(each.split()[:3]) for each in failures} == {"claim returned 500:", "the total counted"}
