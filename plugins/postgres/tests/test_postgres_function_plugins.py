"""Function plug-ins through the server."""

import psycopg
import pytest

from crescando import create_function, drop_function
from tests.client.test_function_lifetime import assert_freed, deploy
from tests.client.test_scalar_functions import own_functions, positive


def test_queries_writes_and_errors(fresh_server):
    with psycopg.connect(fresh_server.url, autocommit=True) as connection:
        run = connection.execute
        with own_functions():
            create_function("checked", positive, ["int32"], "int32")
            run("CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 5), (2, 0)")
            run("CREATE VIEW v AS SELECT checked(n) FROM t")
            with pytest.raises(psycopg.errors.ExternalRoutineException, match="'checked' raised ValueError"):
                run("TABLE v")
            with pytest.raises(psycopg.Error, match="cannot call function plug-in 'checked'"):
                run("CREATE DOMAIN d AS int CHECK (checked(VALUE) > 0)")
            with connection.transaction():
                assert run("SELECT id FROM t WHERE checked(id) = 2 FOR UPDATE").fetchall() == [(2,)]
                run("UPDATE t SET n = checked(n + 1) WHERE checked(id) = checked(%s)", [2])
            for factor in (1, 2):
                create_function("checked", lambda x, n=factor: x * n, ["int32"], "int32", replace=True)
                for _ in range(3):
                    cursor = run("SELECT checked(n) FROM t WHERE id = %s", [2], prepare=True)
                    assert cursor.fetchall() == [(factor,)]
            assert (cursor.description[0].name, cursor.description[0].type_display) == ("checked", "int4")
        assert "checked(" in run("SELECT definition FROM pg_views WHERE viewname = 'v'").fetchone()[0]


def test_prepared_statements_after_a_change_of_types(fresh_server):
    with psycopg.connect(fresh_server.url, autocommit=True) as connection, own_functions():
        run, text = connection.execute, "SELECT (model(id) / 2)::text FROM t WHERE id = %s"
        run("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")
        code = deploy(3)
        run("PREPARE typed AS SELECT model(id) FROM t")
        for _ in range(3):
            assert run("EXECUTE typed").fetchall() == run("SELECT model(id) FROM t").fetchall() == [(3,)]
            assert run(text, [1], prepare=True).fetchall() == [("1",)]
        deploy(2.5)
        assert run(text, [1], prepare=True).fetchall() == [("1.25",)]
        assert run("SELECT model(id) FROM t").fetchall() == [(2.5,)]
        assert_freed(code)
        with pytest.raises(psycopg.errors.FeatureNotSupported, match="must not change result type"):
            run("EXECUTE typed")
        drop_function("model")
        with pytest.raises(psycopg.errors.UndefinedFunction, match="model"):
            run(text, [1], prepare=True)
