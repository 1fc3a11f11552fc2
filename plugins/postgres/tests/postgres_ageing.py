"""Check that a server and three replicas with constant live data neither grow nor slow down.

Run it as ``make soak-ageing``. The first half of the run fills the bounded caches, and the second is judged.
"""

import os
import random
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from statistics import median

import psycopg

from benchmarks.launched import Cluster

ROWS, CLIENTS, ROUNDS = 5_000, 4, 20
STATEMENTS_PER_CONNECTION = 50
GROWTH_MAX, SLOWDOWN_MAX = 0.02, 0.2
"""The second is the noise of the probe's CPU time."""

PASSWORD = "sesame"
SERVER = "import runpy; runpy.run_module('crescando_postgres', run_name='__main__')"


def cpu_s(pid):
    return time.clock_gettime(~pid << 3 | 2)  # Linux's clock_getcpuclockid(3).


def resident_mib(pid):
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 2**20


@contextmanager
def served(cluster, prelude):
    """Yield the URL and the process of a server, which first runs some code."""
    command = [sys.executable, "-c", f"{prelude}\n{SERVER}", "--listen", "127.0.0.1:0"]
    command += ["--db", cluster.url, "--tls", str(cluster.certificate)]
    environment = os.environ | {"CRESCANDO_PASSWORD": PASSWORD}
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as server:
        try:
            yield server.stdout.readline().split()[-1], server.pid
        finally:
            server.kill()


def connect(url):
    return psycopg.connect(url, password=PASSWORD, autocommit=True, prepare_threshold=None)


def random_term(rng, depth):
    if not depth:
        return rng.choice(("id", "v", "length(s)", str(rng.randrange(100))))
    return f"({random_term(rng, depth - 1)} {rng.choice('+-')} {random_term(rng, rng.randrange(depth))})"


class Client:
    """Sends statements that change only its own rows, so that it knows their values."""

    def __init__(self, url, number):
        self._url, self._connection, self._rng = url, connect(url), random.Random(number)
        self._values = dict.fromkeys(range(number, ROWS, CLIENTS), 0)
        self._keys, self._name, self._n_named = list(self._values), f"c{number}", 0

    def _new_name(self):
        self._n_named += 1
        return f"{self._name}_{self._n_named}"

    def ping(self):
        """Check the connection, as a pool does."""
        assert self._connection.execute("SELECT 1").fetchall() == [(1,)]

    def read(self):
        key = self._rng.choice(self._keys)
        found = self._connection.execute(f"SELECT v FROM item WHERE id = {key}").fetchall()
        assert found == [(self._values[key],)]

    def read_list(self):
        keys = self._rng.sample(self._keys, self._rng.randint(1, 200))
        query = f"SELECT sum(v) FROM item WHERE id IN ({', '.join(['%s'] * len(keys))})"
        assert self._connection.execute(query, keys).fetchone() == (sum(map(self._values.get, keys)),)

    def new_shape(self):
        term, other = random_term(self._rng, 3), random_term(self._rng, 2)
        self._connection.execute(f"SELECT max({term}) AS {self._new_name()} FROM item WHERE {other} > 50")

    def update(self):
        key, value = self._rng.choice(self._keys), self._rng.randrange(1000)
        self._connection.execute(
            "UPDATE item SET v = %s, s = %s WHERE id = %s", (value, self._new_name(), key)
        )
        self._values[key] = value

    def upsert(self):
        rows = {
            key: self._rng.randrange(1000) for key in self._rng.sample(self._keys, self._rng.randint(1, 40))
        }
        listed = ", ".join([self._rng.choice(("(%s, %s)", "(%s, %s, 'upserted')"))] * len(rows))
        statement = f"INSERT INTO item VALUES {listed} ON CONFLICT (id) DO UPDATE SET v = excluded.v"
        self._connection.execute(statement, [each for row in rows.items() for each in row])
        self._values |= rows

    def bulk_update(self):
        rows = {
            key: self._rng.randrange(1000) for key in self._rng.sample(self._keys, self._rng.randint(1, 100))
        }
        cases = " ".join(f"WHEN (id = {key}) THEN {value}" for key, value in rows.items())
        keys = ", ".join(map(str, rows))
        self._connection.execute(
            f"UPDATE item SET v = (CASE {cases} ELSE NULL END)::bigint WHERE id IN ({keys})"
        )
        self._values |= rows

    def replace_row(self):
        key = self._rng.choice(self._keys)
        with self._connection.transaction():
            self._connection.execute("DELETE FROM item WHERE id = %s", (key,))
            self._connection.execute("INSERT INTO item VALUES (%s, 1, %s)", (key, self._new_name()))
        self._values[key] = 1

    def staging_table(self):
        name = self._new_name()
        self._connection.execute(f"CREATE TABLE {name} (id serial PRIMARY KEY, v int)")
        self._connection.execute(f"INSERT INTO {name} (v) VALUES (1)")
        self._connection.execute(f"DROP TABLE {name}")

    def visit(self):
        """Connect, use a temporary table, and leave it to the server."""
        name = self._new_name()
        with connect(self._url) as connection:
            connection.execute(f"CREATE TEMPORARY TABLE {name} (id int, s text)")
            connection.execute(f"INSERT INTO {name} VALUES (1, '{name}')")
            assert connection.execute(f"SELECT s FROM {name}").fetchall() == [(name,)]

    def run(self, n_statements):
        mix = {
            self.ping: 252,
            self.read: 700,
            self.read_list: 8,
            self.new_shape: 20,
            self.update: 14,
            self.upsert: 2,
            self.bulk_update: 2,
            self.replace_row: 1,
            self.staging_table: 1,
        }
        for number, send in enumerate(self._rng.choices(list(mix), mix.values(), k=n_statements)):
            send()
            if number % STATEMENTS_PER_CONNECTION == 0:
                self.visit()

    def close(self):
        self._connection.close()


def probe_s(connection, pids):
    """Return the least CPU time that all processes need for some fixed statements."""

    def once():
        before = sum(map(cpu_s, pids))
        for key in range(10):
            connection.execute("SELECT v FROM item WHERE id = %s", (key,))
            connection.execute("UPDATE item SET v = v WHERE id = %s", (key,))
        connection.execute("SELECT count(*), sum(v) FROM item WHERE s <> ''")
        connection.execute("CREATE TEMPORARY TABLE probe (id int); DROP TABLE probe")
        return sum(map(cpu_s, pids)) - before

    return min(once() for _ in range(3))


def age(cluster, n_statements, *, n_rounds=ROUNDS, prelude=""):
    """Return by what share each process, and the probe, has grown in the second half of a run."""
    samples = []
    with (
        served(cluster, prelude) as (url, pid),
        connect(url) as connection,
        ThreadPoolExecutor(CLIENTS) as pool,
    ):
        connection.execute(
            "DROP TABLE IF EXISTS item; CREATE TABLE item (id int PRIMARY KEY, v bigint, s text)"
        )
        connection.execute(f"INSERT INTO item SELECT g, 0, 's' FROM generate_series(0, {ROWS - 1}) g")
        clients, pids = [Client(url, number) for number in range(CLIENTS)], {"server": pid, **cluster.pids}
        for number in range(1, n_rounds + 1):
            list(pool.map(lambda each: each.run(n_statements // (n_rounds * CLIENTS)), clients))
            samples.append({name: resident_mib(each) for name, each in pids.items()})
            samples[-1]["probe"] = 1000 * probe_s(connection, pids.values())
            figures = " ".join(f"{name} {value:.1f}" for name, value in samples[-1].items())
            print(f"{time.strftime('%H:%M:%S')} round {number}: {figures}", flush=True)
        for each in clients:
            each.close()
        assert connection.execute("SELECT count(*) FROM item").fetchone() == (ROWS,)
    middle, end = samples[n_rounds // 2 - 2 :][:3], samples[-3:]
    return {x: median(y[x] for y in end) / median(y[x] for y in middle) - 1 for x in samples[0]}


def main(n_statements):
    with closing(Cluster(3, 3, is_durable=True, reuses=True)) as cluster:
        growth = age(cluster, int(n_statements))
    print("growth in the second half:", ", ".join(f"{name} {share:+.1%}" for name, share in growth.items()))
    failed = [x for x, share in growth.items() if share > (SLOWDOWN_MAX if x == "probe" else GROWTH_MAX)]
    return f"these have grown too much: {', '.join(failed)}" if failed else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
