import pytest

from benchmarks import oltp, processes
from tests.scale import full_only
from tests.system import needs

SIZE = oltp.Size(scale=1, n_rows=1000, seconds=1)


@full_only
@needs("postgres", "sysbench")
def test_unchanged_clients_run_without_conflicts_and_a_wrong_balance_is_noticed(monkeypatch):
    with oltp.crescando_server() as server:
        oltp.load(server, SIZE)
        rate, n_failed = oltp.pgbench_rate(server, "tpcb-like", 8, SIZE)
        assert rate > 0
        assert n_failed == 0
        assert oltp.sysbench_rate(server, "oltp_read_write", SIZE._replace(seconds=2))[0] > 0

        totals = iter([[0, 0, 0, 0], [5, 5, 5, 4]])
        monkeypatch.setattr(oltp, "_balances", lambda _: next(totals))
        with pytest.raises(RuntimeError, match="changed the balances"):
            oltp.pgbench_rate(server, "tpcb-like", 1, SIZE)


@full_only
@needs("postgres")
def test_the_time_of_the_workers_is_counted_apart_from_that_of_the_main_process():
    found = processes.compare(SIZE)

    assert found.keys() == {"key", "tpcb", "dashboard"}
    assert all(each["main_us"] > 0 and each["workers_us"] > 0 for each in found.values())
