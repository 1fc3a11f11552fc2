"""An exception in a deferred scan fails only the read that causes it."""

import pytest

import crescando
from crescando.composition import hosting
from crescando.engine.scan.engine import ScanEngine
from crescando.engine.scan.executors import Chooser
from crescando.engine.scan.programs import pages
from crescando.engine.scan.results import ResultBuilder
from crescando.errors import ReadFailedError


def test_the_other_reads_and_the_process_survive(monkeypatch, caplog):
    add_reads = ResultBuilder.add_reads

    def faulty(builder, collector, workers):
        if (5,) in list(collector.members.rows()):
            raise IndexError(1234567)
        add_reads(builder, collector, workers)

    monkeypatch.setattr(ResultBuilder, "add_reads", faulty)
    monkeypatch.setattr(Chooser, "can_be_programs", lambda *_: False)
    monkeypatch.setattr(hosting, "SURVIVES_SCAN_FAULTS", True)
    monkeypatch.setattr(ScanEngine.__init__, "__defaults__", (*ScanEngine.__init__.__defaults__[:2], 0))
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id INT PRIMARY KEY, n INT)")
        handles = {}
        for n in range(12):
            store.table("t").insert([(n, n)])
            handles[n] = store.sql_nowait(
                f"SELECT {'sum' if n % 2 else 'max'}(n * n) FROM t WHERE n >= ?", (n,)
            )

        with pytest.raises(ReadFailedError, match="internal error") as caught:
            handles.pop(5).result()
        assert [each.result().rows() for each in handles.values()] == [[(n * n,)] for n in handles]
        assert store.sql("SELECT count(*) FROM t").rows() == [(12,)]
    assert caught.value.sqlstate == "XX000"
    assert "a scan failed: IndexError\n" in caplog.text


def test_the_client_repeats_a_join_whose_program_has_a_fault(monkeypatch, caplog):
    faults, group_pages = [IndexError(1234567)], pages.group_pages

    def faulty(*arguments):
        if faults:
            raise faults.pop()
        return group_pages(*arguments)

    monkeypatch.setattr("crescando.engine.scan.programs.groups.group_pages", faulty)
    monkeypatch.setattr(hosting, "SURVIVES_SCAN_FAULTS", True)
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id INT PRIMARY KEY, n INT)")
        store.table("t").insert([(n, n) for n in range(12)]).result()
        query = "SELECT count(*) FROM t JOIN t u USING (id) WHERE t.n >= ?"
        handles = [store.sql_nowait(query, (n,)) for n in range(4)]

        assert [each.result().rows() for each in handles] == [[(12 - n,)] for n in range(4)]
    assert "a scan failed: IndexError\n" in caplog.text
