"""A write or a locking query is bound once, however many queries its execution needs."""

import pytest

import crescando
from crescando.query.bind.binder import QueryBinder

STATEMENTS = [
    "UPDATE t SET n = (SELECT max(n) FROM t) WHERE id IN (SELECT id FROM t LIMIT 1 FOR UPDATE)",
    "UPDATE t SET n = u.n FROM (SELECT * FROM t FOR SHARE) u WHERE t.id = u.id RETURNING *",
    "WITH c AS (SELECT random() AS r) DELETE FROM t WHERE (SELECT r FROM c) <> (SELECT max(r) FROM c)",
    "INSERT INTO t SELECT a.id, b.n FROM t a JOIN t b USING (id) ON CONFLICT DO UPDATE SET n = excluded.n",
    "SELECT (SELECT n FROM t u WHERE u.id = t.id FOR UPDATE) FROM t ORDER BY id LIMIT 1 FOR SHARE",
]


@pytest.mark.real_thresholds
@pytest.mark.parametrize("statement", STATEMENTS)
def test_one_binder_serves_all_executions(statement, monkeypatch):
    binders, create = [], QueryBinder.__init__
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id int PRIMARY KEY, n int)")
        store.sql("INSERT INTO t VALUES (1, 1), (2, 2)")
        monkeypatch.setattr(
            QueryBinder, "__init__", lambda *args, **options: binders.append(create(*args, **options))
        )
        for _ in range(2):
            with store.begin(locks=True) as transaction:
                transaction.sql(statement)
    assert len(binders) == 1
