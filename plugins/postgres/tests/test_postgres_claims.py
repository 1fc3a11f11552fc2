"""Row locks and joined writes claim each job exactly once, through two servers and across a crash."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import cycle, islice
from threading import Semaphore

import psycopg
import pytest
from crescando_postgres import ServerThread
from postgres_killable import serving

import crescando
from tests.scale import full_only, quick_cases, scaled

SETUP = """
CREATE TABLE jobs (id int {key}, n_claims int);
CREATE TABLE receipts (job int);
CREATE TABLE tally (id int {key}, total int);
INSERT INTO jobs SELECT n, 0 FROM generate_series(1, 400) n; INSERT INTO tally VALUES (0, 0);
CREATE VIEW next_job AS SELECT id FROM jobs WHERE n_claims = 0 ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED
"""
CLAIM = "UPDATE jobs SET n_claims = n_claims + 1 {} RETURNING jobs.id"
CHOICES = [
    "FROM next_job j WHERE jobs.id = j.id",
    "WHERE id IN (SELECT id FROM jobs WHERE n_claims = 0 ORDER BY random() LIMIT 1 FOR UPDATE SKIP LOCKED)",
    """FROM tally t, LATERAL (SELECT id FROM jobs WHERE n_claims = t.id ORDER BY id LIMIT 1
        FOR UPDATE SKIP LOCKED) j WHERE jobs.id = j.id""",
]


def connect(server):
    return psycopg.connect(server.url, autocommit=True, options="-cstatement_timeout=60s")


def claim(connection, choice):
    """Commit the claim of one job, and return its id."""
    with connection.transaction():
        [(job,)] = connection.execute(CLAIM.format(choice)).fetchall()
        connection.execute("INSERT INTO receipts VALUES (%s)", [job])
        connection.execute("UPDATE tally SET total = total + n_claims FROM jobs WHERE jobs.id = %s", [job])
    return job


def claimed_jobs(connection):
    """Check that the three tables agree, and return the claimed jobs."""
    jobs = [job for (job,) in connection.execute("TABLE receipts ORDER BY job")]
    claims = connection.execute("SELECT * FROM jobs WHERE n_claims > 0 ORDER BY id").fetchall()
    assert claims == [(job, 1) for job in jobs]
    assert connection.execute("SELECT total FROM tally").fetchall() == [(len(jobs),)]
    return jobs


@pytest.fixture(params=["PRIMARY KEY", ""], ids=["keyed", "keyless"])
def servers(request):
    with (
        crescando.open(atomic_statements=True) as store,
        store.session("second") as other,
        ServerThread(store) as first,
        ServerThread(other) as second,
    ):
        with connect(first) as connection:
            connection.execute(SETUP.format(key=request.param))
        yield first, second


@quick_cases("keyed")
def test_sessions_of_two_servers_claim_different_jobs(servers):
    def work(server):
        with connect(server) as connection:
            return [claim(connection, each) for each in CHOICES * scaled(1, 15)]

    with ThreadPoolExecutor(4) as pool, connect(servers[0]) as connection:
        jobs = sorted(job for each in pool.map(work, servers * 2) for job in each)
        assert claimed_jobs(connection) == jobs


def test_another_server_skips_the_row_that_a_subquery_has_locked(servers):
    correlated = "SELECT (SELECT n_claims FROM jobs WHERE id = total + 1 FOR SHARE) FROM tally"
    with connect(servers[0]) as holder, connect(servers[1]) as other:
        for query, expected in (correlated, 2), ("TABLE next_job", 3):
            holder.execute(f"BEGIN; {query}")
            assert claim(other, CHOICES[0]) == expected
            holder.execute("COMMIT")


@full_only
def test_a_crash_keeps_whole_claims_and_no_locks(tmp_path, monkeypatch):
    def work(server, progress, first):
        with suppress(psycopg.OperationalError), connect(server) as connection:
            for choice in islice(cycle(CHOICES), first, None):
                acknowledged.add(claim(connection, choice))
                progress.release()

    monkeypatch.setenv("CRESCANDO_KERNELS", "numpy")
    monkeypatch.delenv("CRESCANDO_PASSWORD", raising=False)
    acknowledged, uncommitted = set(), None
    for _ in range(scaled(2, 10)):
        with ThreadPoolExecutor(3) as pool, serving("--db", tmp_path) as server:
            holder, progress = connect(server), Semaphore(0)
            if uncommitted is None:
                holder.execute(SETUP.format(key="PRIMARY KEY"))
            assert acknowledged <= set(claimed_jobs(holder))
            holder.execute("BEGIN")
            [(uncommitted,)] = holder.execute(CLAIM.format(CHOICES[0]))
            assert uncommitted == 1
            workers = [pool.submit(work, server, progress, first) for first in range(3)]
            assert all(progress.acquire(timeout=60) for _ in range(6))
            server.process.kill()
            holder.close()
            for each in workers:
                each.result()
