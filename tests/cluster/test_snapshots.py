import crescando, time, pytest
from crescando.client.bulk.snapshot import take_snapshot
from crescando.client.futures.waiting import wait
from crescando.client.binder.arguments import read_template
from crescando.client.binder.template import Prepared
from crescando.client.execution.merge import rows_answer


def w(p):
    yield p
    return p.result()


@pytest.mark.parametrize("kw", [{}, dict(storages=3, replication=2), dict(engine="kv")])
def test_x(kw):
    with crescando.open(**kw) as s:
        d = s._dispatcher
        e = wait(take_snapshot(d), 5, what="x")
        assert e.schemas == {}
        e.release()
        s.sql("create table t (id int primary key, n int)")
        s.table("t").insert([{"id": i, "n": i} for i in range(100)]).result()
        p = wait(take_snapshot(d), 5, what="x")
        s.sql("update t set n=0")
        s.sql("drop table t")
        sc = p.schemas["t"]
        for where, n in (("id = 7", 1), ("n > 49", 50)):
            r = Prepared(read_template(None, where, sc.column_names), sc, 1 << 20).request(())
            o = wait(w(p.send([r])[0]), 5, what="y")
            assert len(rows_answer()(o)) == n and o.position == p.position
        p.release()
