"""Sequences through the server, compared with PostgreSQL."""

from pathlib import Path

import psycopg
import pytest
from test_postgres_dialect import referee  # noqa: F401
from test_postgres_names import connect, outcome

import crescando
from tests.scale import full_only

_LINES = Path(__file__).with_name("postgres_sequences.sql").read_text().splitlines()
STATEMENTS = [each for each in _LINES if not each.startswith("--")]


def differences(run, referee, statements):  # noqa: F811
    referee.prepare_threshold = None
    referee.execute("DISCARD ALL")
    referee.execute("DROP SCHEMA IF EXISTS public, moved CASCADE; CREATE SCHEMA public")
    outcomes = ((each, run(each), outcome(referee, each)) for each in statements)
    return [each for each in outcomes if each[1] != each[2]]


def test_statements_have_the_same_outcomes(fresh_server, referee):  # noqa: F811
    with connect(fresh_server, prepare_threshold=None) as ours:
        found = differences(lambda each: outcome(ours, each), referee, STATEMENTS)
    assert not found, "\n".join(map(str, found))


@full_only
def test_a_session_without_the_server_has_the_same_outcomes(referee):  # noqa: F811
    def run(statement):
        try:
            result = store.sql(statement)
        except crescando.errors.CrescandoError as error:
            return error.sqlstate
        answer = getattr(result, "returned", result)
        return answer.rows() if isinstance(answer, crescando.Answer) else None

    def is_equivalent(ours, theirs):
        """The store has no command tags, and words its messages differently."""
        return ours == theirs[0] if type(theirs) is tuple else ours is None and str(theirs)[0].isalpha()

    with crescando.open() as store:
        found = differences(run, referee, [x for x in STATEMENTS if not x.startswith("DISCARD")])
    assert not (found := [x for x in found if not is_equivalent(*x[1:])]), "\n".join(map(str, found))


def test_parameters_copy_and_sessions(server):
    with connect(server) as a, connect(server) as b:
        a.execute(
            "CREATE SEQUENCE s; CREATE TABLE t (k serial, code text DEFAULT 'c' || nextval('s'), x int)"
        )
        assert a.execute("SELECT setval(%s, %s, %s)", ["s", 5, False]).fetchone() == (5,)
        with a.cursor().copy("COPY t (x) FROM STDIN") as copy:
            copy.write("1\n2\n")
        a.cursor().executemany(
            "INSERT INTO t VALUES (nextval(%s), DEFAULT, %s)", [("t_k_seq", 3), ("t_k_seq", 4)]
        )
        assert a.execute("SELECT k, code FROM t ORDER BY x").fetchall() == [
            (n, f"c{n + 4}") for n in range(1, 5)
        ]
        with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState):
            b.execute("SELECT currval('s')")
        assert b.execute("SELECT nextval(oid) FROM pg_class WHERE relname = 's'").fetchone() == (9,)
        assert a.execute("SELECT currval('s')").fetchone() == (8,)
