"""The web benchmark, at a small size."""

import pytest

from benchmarks.web.__main__ import main
from benchmarks.web.clients import Clients
from tests.scale import full_only

SMALL = ["--rows=20000", "--workers=2", "--clients=8", "--seconds=1", "--faults=1"]


@pytest.mark.slow
@pytest.mark.parametrize("server", ["gunicorn", pytest.param("uvicorn", marks=full_only)])
def test_a_reload_fails_no_request_and_a_kill_loses_no_write(server, monkeypatch):
    monkeypatch.setenv("CRESCANDO_KERNELS", "numpy")
    [found] = main([*SMALL, "--only=faults", f"--servers={server}"]).values()
    assert found["reload"]["errors"] == {}
    assert found["writes"]["acknowledged"] > found["writes"]["lost"] == found["writes"]["surplus"] == 0


@full_only
def test_both_systems_give_the_same_answers():
    [found] = main([*SMALL, "--only=rates", "--servers=uvicorn"]).values()
    assert found["compared"] > found["differing"] == 0


def test_lost_and_repeated_writes_are_found():
    clients = Clients(None, iter(()), 0)
    clients._acknowledged.update([1, 2, 3])
    clients._uncertain.update([3, 4])
    assert clients.check_writes({2: 2, 3: 2}) == {"acknowledged": 3, "uncertain": 2, "lost": 1, "surplus": 1}
