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
                connection.execute("CREATE TABLE page (id bigint, url text)")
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
        peak_kib = int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{server.pid}/status").read_text())[1])

        assert connection.execute("SELECT count(*) FROM page").fetchone() == (n_rows,)
        assert peak_kib < 1.2 * (512 << 10)


def test_a_limit_on_the_address_space_leaves_room_for_rows(tmp_path):
    with served(tmp_path, 1_900 << 20) as (url, _, connection):
        connection.execute("INSERT INTO page SELECT g, md5(g::text) FROM generate_series(1, 1000) g")
        connection.execute("SELECT max(r) FROM (SELECT stddev(id) OVER (ORDER BY url) AS r FROM page) x")

        assert n_loaded(url, 2, 20) == 800_000
        assert connection.execute("SELECT count(*) FROM page").fetchone() == (801_000,)
