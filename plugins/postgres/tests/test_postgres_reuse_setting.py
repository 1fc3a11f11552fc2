"""The setting ``crescando.reuse`` and the option ``--no-reuse``."""

import numpy as np
import psycopg
import pytest
from crescando_postgres.__main__ import _open_store, make_parser

from crescando.engine.scan.programs.reuse import refresh
from crescando.errors import SpecError
from tests.compute.compiled import using

QUERY = "SELECT shop % 3, sum(id + 1) FROM sales WHERE shop > 1 GROUP BY 1"


def reuses(connection):
    for _ in range(4):
        connection.execute(QUERY)
    (line,) = (x for (x,) in connection.execute(f"EXPLAIN ANALYZE {QUERY}") if x.startswith("Rows: "))
    return not line.startswith("Rows: 0 reused")


def test_startup_option_set_and_reset(fresh_server, monkeypatch):
    monkeypatch.setattr(refresh, "WORK_MIN", 0)
    options, ids = "-c crescando.reuse=off", np.arange(160_000)
    with using("numba"), psycopg.connect(fresh_server.conninfo, autocommit=True, options=options) as db:
        db.execute("CREATE TABLE sales (id bigint PRIMARY KEY, shop bigint)")
        fresh_server.store.table("sales").insert({"id": ids, "shop": ids % 7})
        assert not reuses(db)
        assert not any(each.get("kept_bytes") for each in fresh_server.store.cluster.statistics().values())

        for statement, value in (
            ("SET crescando.reuse = on", "on"),
            ("BEGIN; SET LOCAL crescando.reuse = off", "off"),
            ("COMMIT", "on"),
            ("RESET crescando.reuse", "off"),
        ):
            db.execute(statement)
            assert db.execute("SHOW crescando.reuse").fetchone() == (value,)
            assert reuses(db) == (value == "on")


def test_no_reuse_applies_only_to_an_embedded_store():
    with _open_store(make_parser().parse_args(["--db", ":memory:", "--no-reuse"])) as store:
        assert not store.cluster.spec.reuse
    with pytest.raises(SpecError, match="cluster file"):
        _open_store(make_parser().parse_args(["--db", "crescando://", "--no-reuse"]))
