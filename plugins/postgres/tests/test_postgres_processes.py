"""The command as a separate process: after SIGKILL, and twice in front of one cluster."""

import os
import subprocess
import sys
import tomllib
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from crescando.testing.acceptance import launched

psycopg = pytest.importorskip("psycopg")

pytestmark = pytest.mark.full


@contextmanager
def serving(*arguments):
    """Yield the process of a server that accepts connections, and its URL."""
    command = [sys.executable, "-m", "crescando_postgres", "--listen=127.0.0.1:0", *map(str, arguments)]
    environment = os.environ | {"CRESCANDO_KERNELS": "numpy"}
    environment.pop("CRESCANDO_PASSWORD", None)
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            line = process.stdout.readline()
            assert line.startswith("listening on ")
            yield process, line.split()[-1]
        finally:
            process.kill()


def test_only_committed_writes_survive_a_kill(tmp_path):
    with serving("--db", tmp_path / "db") as (process, url):
        writer, pending, copying = (
            psycopg.connect(url, autocommit=True),
            psycopg.connect(url),
            psycopg.connect(url),
        )
        writer.execute("CREATE TABLE t (id int PRIMARY KEY)")
        for key in range(20):
            writer.execute("INSERT INTO t VALUES (%s)", [key])
        pending.execute("DELETE FROM t WHERE id < 10")
        copying.pgconn.exec_(b"COPY t FROM STDIN")
        assert copying.pgconn.put_copy_data(b"".join(b"%d\n" % key for key in range(100, 50_000))) == 1
        copying.pgconn.flush()
        writer.execute("INSERT INTO t VALUES (20)")

        process.kill()
        process.wait()

        with pytest.raises(psycopg.OperationalError):
            pending.commit()
        for connection in (writer, pending, copying):
            connection.close()

    with serving("--db", tmp_path / "db") as (_, url), psycopg.connect(url) as connection:
        assert connection.execute("SELECT id FROM t ORDER BY id").fetchall() == [(key,) for key in range(21)]


def test_two_servers_share_one_cluster(tmp_path):
    def increment(url):
        with psycopg.connect(url, autocommit=True) as connection:
            done = 0
            while done < 10:
                try:
                    with connection.transaction():
                        connection.execute("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
                        (n,) = connection.execute("SELECT n FROM counter WHERE id = 1").fetchone()
                        connection.execute("UPDATE counter SET n = %s WHERE id = 1", [n + 1])
                    done += 1
                except psycopg.errors.SerializationFailure:
                    continue

    settings = (
        "[cluster]\nreplication = 2\n[routers]\ncount = 1\n[storages]\ncount = 2\n[supers]\ncount = 1\n"
    )
    with launched(tmp_path, settings) as store:
        router = tomllib.loads((tmp_path / "cluster.toml").read_text())["addresses"]["r1"]
        target = ("--db", f"crescando://{router}", "--tls", tmp_path / "certs")
        with (
            serving(*target, "--client=first") as (process, first_url),
            serving(*target, "--client=second") as (_, second_url),
            psycopg.connect(first_url, autocommit=True) as first,
            psycopg.connect(second_url, autocommit=True) as second,
        ):
            first.execute("CREATE TABLE counter (id int PRIMARY KEY, n int)")
            second.execute("INSERT INTO counter VALUES (1, 0)")
            with ThreadPoolExecutor(2) as pool:
                list(pool.map(increment, [first_url, second_url]))
            assert second.execute("SELECT * FROM counter").fetchall() == [(1, 20)]

            first.execute("ALTER TABLE counter ADD COLUMN note text DEFAULT 'new'")
            process.kill()

            assert second.execute("SELECT * FROM counter").fetchall() == [(1, 20, "new")]
            assert store.sql("SELECT n FROM counter").rows() == [(20,)]
