"""An exception in a deferred scan fails only the read that causes it."""

import pytest

import crescando
from crescando.composition import hosting
from crescando.engine.scan.engine import ScanEngine
from crescando.engine.scan.programs.totals import Totals
from crescando.engine.scan.results import ResultBuilder
from crescando.errors import ReadFailedError
from crescando.query.execute.joins import plan
from tests.engine.compiled import using


@pytest.mark.parametrize("as_programs", [False, True])
def test_the_other_reads_and_the_process_survive(monkeypatch, caplog, as_programs):
    add_reads, finish = ResultBuilder.add_reads, Totals.finish

    def faulty_program(totals, scan, **options):
        if scan.binding.parameters == (5,):
            raise IndexError(1234567)
        return finish(totals, scan, **options)

    def faulty(builder, collector, workers):
        if (5,) in list(collector.members.rows()):
            raise IndexError(1234567)
        add_reads(builder, collector, workers)

    if as_programs:
        monkeypatch.setattr(Totals, "finish", faulty_program)
        monkeypatch.setattr(plan, "has_duckdb", lambda: False)  # It would repeat the join.
    else:
        monkeypatch.setattr(ResultBuilder, "add_reads", faulty)
        monkeypatch.setattr(ScanEngine, "_can_be_programs", lambda *_: False)
    monkeypatch.setattr(hosting, "SURVIVES_SCAN_FAULTS", True)
    monkeypatch.setattr(ScanEngine.__init__, "__defaults__", (*ScanEngine.__init__.__defaults__[:2], 0))
    # A cycle would answer a read of one table whose program has a fault.
    source = "t JOIN t u USING (id)" if as_programs else "t"
    with using("numba"), crescando.open() as store:
        store.sql("CREATE TABLE t (id INT PRIMARY KEY, n INT)")
        handles = {}
        for n in range(12):
            store.table("t").insert([(n, n)])
            handles[n] = store.sql_nowait(
                f"SELECT {'sum' if n % 2 else 'max'}(t.n * t.n) FROM {source} WHERE t.n >= ?", (n,)
            )

        with pytest.raises(ReadFailedError, match="internal error") as caught:
            handles.pop(5).result()
        assert [each.result().rows() for each in handles.values()] == [[(n * n,)] for n in handles]
        assert store.sql("SELECT count(*) FROM t").rows() == [(12,)]
    assert caught.value.sqlstate == "XX000"
    assert "a scan failed: IndexError\n" in caplog.text
