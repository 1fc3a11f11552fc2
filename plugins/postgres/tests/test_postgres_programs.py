"""psql and pgbench, unchanged, against the server."""

import gzip
import os
import subprocess
from pathlib import Path

import pytest

from tests.system import require

IS_FULL = os.environ.get("CRESCANDO_TEST_FULL") == "1"
SCHEMAS = os.environ.get("CRESCANDO_SCHEMAS")


def run(program, server, *arguments, script=None):
    require(program)
    command = [program, *arguments, server.conninfo]
    return subprocess.run(command, input=script, capture_output=True, text=True, timeout=600, check=False)


def psql(server, script):
    done = run("psql", server, "-XqAt", "-vON_ERROR_STOP=1", script=script)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


def pgbench(server, *arguments):
    done = run("pgbench", server, *arguments)
    assert done.returncode == 0, done.stderr
    assert "ERROR" not in done.stderr
    return done.stdout


def test_psql_runs_a_script_and_describes_its_table(server):
    lines = psql(
        server,
        r"""
        CREATE TABLE Cities (id serial PRIMARY KEY, name varchar(20) NOT NULL, founded date);
        COPY cities (name, founded) FROM STDIN (FORMAT csv);
Zürich,
Bern,1191-01-01
\.
        BEGIN; DELETE FROM cities; ROLLBACK;
        SELECT * FROM cities ORDER BY founded;
        \dt cities
        \d cities
        """,
    )

    assert lines[:3] == ["2|Bern|1191-01-01", "1|Zürich|", "public|cities|table|crescando"]
    assert [line.split("|")[:4] for line in lines[3:]] == [
        ["id", "integer", "", "not null"],
        ["name", "character varying(20)", "", "not null"],
        ["founded", "date", "", ""],
    ]


def test_psql_reports_an_error_and_continues(server):
    done = run("psql", server, "-XqAt", "-vVERBOSITY=verbose", script="SELECT * FROM absent; SELECT 1 + 1;")

    assert "ERROR:  42P01" in done.stderr
    assert done.stdout == "2\n"


@pytest.mark.parametrize(
    ("options", "protocols"),
    [
        pytest.param([], ["simple", "extended", "prepared"], id="default"),
        pytest.param(["--foreign-keys"], ["simple"], id="foreign-keys", marks=pytest.mark.full),
    ],
)
def test_the_balances_of_pgbench_add_up(server, options, protocols):
    clients, each = (4, 50) if IS_FULL else (2, 5)
    pgbench(server, "-i", *options)

    for number, protocol in enumerate(protocols):
        # Without -n, pgbench empties the history, which the sums below need.
        words = [f"-M{protocol}", f"-c{clients}", f"-t{each}", "--max-tries=1000", *["-n"][:number]]
        assert f"actually processed: {clients * each}/{clients * each}" in pgbench(server, *words)

    *sums, history, accounts = psql(
        server,
        """
        SELECT sum(abalance) FROM pgbench_accounts;
        SELECT sum(tbalance) FROM pgbench_tellers;
        SELECT sum(bbalance) FROM pgbench_branches;
        SELECT sum(delta) FROM pgbench_history;
        SELECT count(*) FROM pgbench_history;
        SELECT count(*) FROM pgbench_accounts;
        """,
    )
    assert sums == [sums[0]] * 4
    assert (int(history), int(accounts)) == (len(protocols) * clients * each, 100_000)


@pytest.mark.full
@pytest.mark.skipif(not SCHEMAS, reason="set CRESCANDO_SCHEMAS to the directory of the Chinook scripts")
def test_the_chinook_script_loads_through_psql(server):
    script = gzip.decompress(Path(SCHEMAS, "Chinook_PostgreSql.sql.gz").read_bytes()).decode("utf-8-sig")

    psql(server, script)

    assert psql(
        server,
        """
        \\connect chinook
        SELECT count(*) FROM track;
        SELECT count(*) FROM playlist_track;
        SELECT sum(total), min(invoice_date) FROM invoice;
        SELECT r.name, count(*) FROM artist r JOIN album USING (artist_id) JOIN track USING (album_id)
        GROUP BY 1 ORDER BY 2 DESC LIMIT 1;
        """,
    ) == ["3503", "8715", "2328.60|2021-01-01 00:00:00", "Iron Maiden|213"]
    assert (
        "23503"
        in run(
            "psql", server, "-X", "-vVERBOSITY=sqlstate", script="\\connect chinook\nDELETE FROM artist"
        ).stderr
    )
