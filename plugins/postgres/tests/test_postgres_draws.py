"""COPY draws a random default for each row, both as an insert and as a bulk load."""

import psycopg
import pytest
from crescando_postgres.copy.incoming import INSERT_ROWS_MAX


@pytest.mark.parametrize("n", [3, INSERT_ROWS_MAX + 1])
def test_copy_draws_a_key_for_each_row(fresh_server, n):
    with psycopg.connect(fresh_server.conninfo, autocommit=True) as db:
        db.execute("CREATE TABLE tokens (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), owner text)")
        with db.cursor().copy("COPY tokens (owner) FROM STDIN") as copy:
            copy.write("ann\n" * n)
        assert db.execute("SELECT count(DISTINCT id) FROM tokens").fetchone() == (n,)
