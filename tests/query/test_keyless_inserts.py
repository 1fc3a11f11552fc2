"""Single-row inserts into a table without a key, which carry a random ring position."""

import crescando
from crescando.query.writes import insert


def test_single_rows_take_the_fast_path_and_are_stored_once(tmp_path, monkeypatch):
    monkeypatch.delattr(insert, "load_requests")  # The general path is several times slower.
    rows = [(n, None if n % 3 else f"row {n}") for n in range(60)]

    with crescando.open(tmp_path) as store:
        store.sql("CREATE TABLE t (n INTEGER, note TEXT)")
        for row in rows[:30]:
            store.sql("INSERT INTO t VALUES (?, ?)", row)
        store.sql("BEGIN")
        for row in rows[30:]:
            store.sql("INSERT INTO t VALUES (?, ?)", row)
        assert store.sql("DELETE FROM t WHERE n % 2 = 1").affected == 30
        store.sql("COMMIT")

    with crescando.open(tmp_path) as store:
        assert store.sql("SELECT * FROM t ORDER BY n").rows() == rows[::2]
