"""PostgreSQL confirms the table of spellings, and the server stores them alike by INSERT and COPY."""

import psycopg
import pytest

from tests.catalog.datatypes.spellings import KEY, SETUP, VALUES


@pytest.fixture(scope="module")
def connections(server, source_server):
    with (
        source_server.database() as source,
        source.connect() as theirs,
        psycopg.connect(server.conninfo, autocommit=True) as ours,
    ):
        for connection in (theirs, ours):
            for statement in (*SETUP, "SET TIME ZONE 'UTC'"):
                connection.execute(statement)
        yield theirs, ours


def insert(connection, string):
    connection.execute("INSERT INTO t VALUES (%s)", (string,), prepare=False)


def copy(connection, string):
    with connection.cursor().copy("COPY t FROM STDIN") as rows:
        rows.write_row([string])


def printed(connection):
    result = connection.execute("SELECT v FROM t", prepare=False).pgresult
    return [result.get_value(row, 0) for row in range(result.ntuples)]


@pytest.mark.parametrize("case", VALUES, ids=lambda case: case.type)
def test_spellings_have_the_value_that_postgres_gives_them(server, connections, case):
    for connection in connections:
        connection.execute(f"DROP TABLE IF EXISTS t; CREATE TABLE t (v {case.type})")
        for write in (insert, copy):
            for string in case.strings:
                write(connection, string)
            if case.invalid:
                with pytest.raises(psycopg.DataError):
                    write(connection, case.invalid)
    theirs, ours = map(printed, connections)
    assert ours == theirs == theirs[:1] * 2 * len(case.strings)
    expected = case.value.ljust(4) if case.type == "char(4)" else case.value
    assert {repr(value) for (value,) in server.store.sql("SELECT v FROM t").rows()} == {repr(expected)}


def test_a_comparison_as_text_is_not_normalised(connections):
    tests = [
        f"u::text = '{KEY.upper()}'", f"u::varchar IN ('{KEY.upper()}', '')", f"u::text = '{KEY}'",
        f"(u)::text = '{KEY.upper()}'", f"u::text = ANY('{{{KEY.upper()}}}')", f"u = '{KEY.upper()}'",
        "c::text = 'a '", "c = 'a '::text", "c = 'a '", "c::varchar < 'a '", "c = 'a '::varchar",
        "j::text = '[1,2]'", "j = '[1,2]'", f"a::text[] = '{{{KEY.upper()}}}'",
    ]  # fmt: skip
    results = []
    for connection in connections:
        connection.execute("CREATE TABLE texts (u uuid, c char(3), j jsonb, a uuid[])")
        connection.execute(f"INSERT INTO texts VALUES ('{KEY}', 'a', '[1,2]', '{{{KEY}}}')")
        results.append({x: connection.execute(f"SELECT 1 FROM texts WHERE {x}").rowcount for x in tests})
    assert results[1] == results[0]
