"""An unsupported feature of PostgreSQL is refused by its name."""

import pytest

import crescando
from crescando.errors import PostgresError

REFUSED = {
    "an alias after USING": "SELECT j.a FROM t JOIN t u USING (a) AS j",
    "ROWS FROM": "SELECT * FROM ROWS FROM (generate_series(1, 2))",
    "EXPLAIN ANALYZE of a write in WITH": "EXPLAIN ANALYZE WITH d AS (DELETE FROM t) SELECT 1",
    "GROUP BY DISTINCT": "SELECT a FROM t GROUP BY DISTINCT a",
}


def test_a_missing_feature_is_named():
    with crescando.open() as store:
        store.sql("CREATE TABLE t (a int)")
        for name, statement in REFUSED.items():
            with pytest.raises(PostgresError, match=f"^{name} is not supported") as raised:
                store.sql(statement)
            assert raised.value.sqlstate == "0A000"
