"""A server refuses parallel loads that do not fit, instead of outgrowing its limit or crashing."""

import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import psycopg
import pytest

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the size of the process comes from /proc")

BLOCK = "".join(f"{n}\t{n * 2654435761}{'y' * 70}#\n" for n in range(20_000))


@contextmanager
def served(folder, address_bytes=None, **variables):
    command = [sys.executable, "-m", "crescando_postgres", "--db", folder / "db", "--listen", "127.0.0.1:0"]
    if address_bytes:
        command = ["prlimit", f"--as={address_bytes}", *command]
    environment = os.environ | {"CRESCANDO_PASSWORD": "sesame"} | variables
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as server:
        try:
            url = server.stdout.readline().split()[-1]
            with psycopg.connect(url, password="sesame", autocommit=True) as connection:
                connection.execute("CREATE TABLE IF NOT EXISTS page (id bigint, url text)")
                yield url, server, connection
        finally:
            server.kill()


def n_loaded(url, n_clients, n_blocks):
    def load(client):
        with (
            suppress(psycopg.errors.OutOfMemory),
            psycopg.connect(url, password="sesame", autocommit=True) as connection,
        ):
            with connection.cursor().copy("COPY page FROM STDIN") as copy:
                for n in range(n_blocks):
                    copy.write(BLOCK.replace("#", f"{client}-{n}"))
            return n_blocks * 20_000
        return 0

    with ThreadPoolExecutor(n_clients) as clients:
        return sum(clients.map(load, range(n_clients)))


def test_parallel_loads_stay_near_the_limit(tmp_path):
    with served(tmp_path, CRESCANDO_MEMORY="512MiB") as (url, server, connection):
        n_rows = n_loaded(url, 8, 20)

        assert connection.execute("SELECT count(*) FROM page").fetchone() == (n_rows,)
        assert peak_mib(server) < 1.15 * 512


def test_a_limit_on_the_address_space_leaves_room_for_rows(tmp_path):
    with served(tmp_path, 1_900 << 20) as (url, _, connection):
        connection.execute("INSERT INTO page SELECT g, md5(g::text) FROM generate_series(1, 1000) g")
        connection.execute("SELECT max(r) FROM (SELECT stddev(id) OVER (ORDER BY url) AS r FROM page) x")

        assert n_loaded(url, 2, 20) == 800_000
        assert connection.execute("SELECT count(*) FROM page").fetchone() == (801_000,)


def peak_mib(process):
    return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())[1]) >> 10


def fill(connection, label, n_blocks):
    """Load blocks until there are so many or the store is full, and return their number."""
    for n in range(n_blocks):
        try:
            with connection.cursor().copy("COPY page FROM STDIN") as copy:
                copy.write(BLOCK.replace("#", f"{label}-{n}"))
        except psycopg.errors.OutOfMemory:
            return n
    return n_blocks


@pytest.mark.full
def test_a_store_that_is_nine_tenths_full_is_backed_up_restarted_restored_and_refilled(tmp_path):
    limit, totals = {"CRESCANDO_MEMORY": "512MiB"}, "SELECT count(*), sum(id), sum(length(url)) FROM page"

    def command(verb):
        arguments = [sys.executable, "-m", "crescando", verb, tmp_path / "backups", "--db", tmp_path / "db"]
        subprocess.run(arguments, env=os.environ | limit, check=True, timeout=300)

    with served(tmp_path / "probe", **limit) as (_, _, connection):
        n_blocks = fill(connection, "a", 1000) * 9 // 10
    with served(tmp_path, **limit) as (_, server, connection):
        assert fill(connection, "a", n_blocks) == n_blocks
        expected = connection.execute(totals).fetchone()
        command("backup")
        peaks = [peak_mib(server)]
    with served(tmp_path, **limit) as (_, server, connection):
        assert connection.execute(totals).fetchone() == expected
        connection.execute("DROP TABLE page")
        command("restore")
        assert connection.execute(totals).fetchone() == expected
        connection.execute("DELETE FROM page WHERE id % 2 = 0")
        assert fill(connection, "b", n_blocks // 2) == n_blocks // 2
        connection.execute("DELETE FROM page")
        assert fill(connection, "c", n_blocks) == n_blocks
        peaks.append(peak_mib(server))
    print(f"{expected[0]:,} rows; peaks of {peaks} MiB")
    assert max(peaks) < 1.1 * 512
