"""Commands and programs on the directory of a running server."""

import contextlib
import signal
import subprocess
import sys

import psycopg
import pytest
from postgres_socket import TIMEOUT_S, wait_until
from test_postgres_command import command, failure, stop

import crescando
from crescando.tools.cli.main import main
from tests.system import needs


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    path = tmp_path_factory.mktemp("served")
    with (
        command("--db", path) as server,
        psycopg.connect(server.url, autocommit=True, prepare_threshold=0) as connection,
    ):
        connection.execute(f"SET statement_timeout = '{TIMEOUT_S}s'")
        server.path, server.execute = path, connection.execute
        yield server


def cli(path, *arguments):
    assert main([*map(str, arguments), "--db", str(path)]) == 0


@contextlib.contextmanager
def running(*line):
    with subprocess.Popen(line, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def test_commands_reach_the_server_but_a_second_server_is_refused(served, tmp_path, capsys):
    assert "is in use" in failure(capsys, "--db", served.path)
    (tmp_path / "in.csv").write_text("k,item\n1,tea\n")
    served.execute("CREATE SCHEMA sales")

    cli(served.path, "load", tmp_path / "in.csv", "--table", "sales.items", "--key", "k")
    cli(served.path, "sql", "INSERT INTO sales.items VALUES (2, 'milk')")
    assert served.execute("UPDATE sales.items SET item = upper(item)").rowcount == 2
    cli(served.path, "export", tmp_path / "out.csv", "--table", "sales.items")

    assert sorted((tmp_path / "out.csv").read_text().split()) == ["1,TEA", "2,MILK", "k,item"]


def test_prepared_statements_see_the_writes_and_schema_changes_of_another_client(served):
    def read():
        return served.execute("SELECT v FROM fast WHERE k = %s", [1]).fetchall()

    def add(n):
        served.execute("UPDATE fast SET v = v + %s WHERE k = 1", [n])

    served.execute("CREATE TABLE fast (k int PRIMARY KEY, v int)")
    served.execute("INSERT INTO fast VALUES (1, 0)")
    with crescando.connect(served.path) as other:
        for n in range(0, 40, 2):
            other.sql("UPDATE fast SET v = v + 1 WHERE k = 1")
            assert read() == [(n + 1,)]
            add(1)
        other.sql("ALTER TABLE fast ADD CHECK (v < 50)")
        with pytest.raises(psycopg.errors.CheckViolation):
            add(10)
        other.sql("ALTER TABLE fast RENAME TO former")
        other.sql("CREATE TABLE fast (v int, k int PRIMARY KEY)")
        other.sql("INSERT INTO fast VALUES (7, 1)")
        assert read() == [(7,)]

        # The server's row locks do not stop another client, so its commit must notice the change.
        served.execute("BEGIN")
        served.execute("SELECT v FROM fast WHERE k = 1 FOR UPDATE")
        served.execute("UPDATE fast SET v = 8 WHERE k = 1")
        other.sql("UPDATE fast SET v = 100 WHERE k = 1")
        with pytest.raises(psycopg.errors.SerializationFailure):
            served.execute("COMMIT")
        assert read() == [(100,)]
        other.sql("ALTER TABLE fast RENAME v TO w")
        with pytest.raises(psycopg.errors.UndefinedColumn):
            read()
        other.sql("DROP TABLE fast")
        with pytest.raises(psycopg.errors.UndefinedTable):
            read()


@needs("pgbench")
def test_a_backup_under_pgbench_restores_and_balances(served, tmp_path):
    def n_commits():
        return served.execute("SELECT count(*) FROM pgbench_history").fetchone()[0]

    subprocess.run(["pgbench", "-i", served.url], check=True, capture_output=True, timeout=600)
    with running("pgbench", "--no-vacuum", "--client=4", "--time=600", served.url) as pgbench:
        wait_until(lambda: n_commits() > 50)
        before = n_commits()
        cli(served.path, "backup", tmp_path / "backup")
        after = n_commits()
        assert pgbench.poll() is None
    cli(tmp_path / "restored", "restore", tmp_path / "backup")

    columns = {"accounts": "abalance", "tellers": "tbalance", "branches": "bbalance", "history": "delta"}
    with crescando.open(tmp_path / "restored") as store:
        sums = [store.sql(f"SELECT sum({x}) FROM pgbench_{table}").rows() for table, x in columns.items()]
        assert sums == sums[:1] * 4
        assert store.table("pgbench_accounts").count() == 100_000
        assert before <= store.table("pgbench_history").count() < after


INTERRUPTED = """
import importlib, os, sys
from crescando.tools.cli.main import main

number, module, owner, method, *arguments = sys.argv[1:]
def interrupt(*_, **__):
    print("interrupted", flush=True)
    os.kill(os.getpid(), int(number))
setattr(getattr(importlib.import_module(module), owner), method, interrupt)
main(arguments)
"""

POINTS = {
    "backup": ["crescando.cluster.backups.parquet", "BackupWriter", "add", "backup", "copy"],
    "load": ["crescando", "Load", "commit", "load", "in.csv", "--table=busy"],
    "ddl": [
        "crescando.composition.backend.loads",
        "LoadRequests",
        "begin",
        "sql",
        "ALTER TABLE busy ALTER v TYPE bigint",
    ],
}


@pytest.mark.full
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "stopped"])
@pytest.mark.parametrize("point", POINTS)
def test_an_interrupted_command_does_not_stall_the_server(served, tmp_path, monkeypatch, point, number):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "in.csv").write_text("k,v\n2,9\n")
    served.execute("DROP TABLE IF EXISTS busy")
    served.execute("CREATE TABLE busy (k int PRIMARY KEY, v int)")
    served.execute("INSERT INTO busy VALUES (1, 0)")
    with running(
        sys.executable, "-c", INTERRUPTED, str(number), *POINTS[point], "--db", served.path
    ) as process:
        assert process.stdout.readline() == "interrupted\n"
        served.execute("INSERT INTO busy VALUES (2, 0)")
        for _ in range(100):
            served.execute("UPDATE busy SET v = v + 1")
        served.execute("ALTER TABLE busy ADD w int")
        assert served.execute("SELECT v FROM busy").fetchall() == [(100,), (100,)]
        served.execute("TRUNCATE busy")


@pytest.mark.full
def test_the_files_of_a_killed_server_are_harmless(tmp_path):
    with command("--db", tmp_path):
        cli(tmp_path, "sql", "CREATE TABLE t (k INT PRIMARY KEY)")
        client = crescando.connect(tmp_path)
    assert (tmp_path / "access/url").exists()
    cli(tmp_path, "sql", "INSERT INTO t VALUES (1)")
    with command("--db", tmp_path) as server:
        with client:
            cli(tmp_path, "sql", "INSERT INTO t VALUES (2)")
            assert client.table("t").count() == 2
        assert stop(server, signal.SIGTERM)[0] == 0
