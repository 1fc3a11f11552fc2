"""``crescando-postgres --processes``: several processes behave like one server."""

import contextlib
import os
import re
import resource
import shutil
import signal
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest
from crescando_postgres.__main__ import _open_store, make_parser
from crescando_postgres.processes.child import SILENCE_S
from cryptography.hazmat.primitives import hashes
from postgres_socket import TIMEOUT_S, write_certificate
from postgres_workers import command, has_ended, until

from tests.scale import full_only

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with command("--db", tmp_path_factory.mktemp("data"), "--metrics", "127.0.0.1:0") as running:
        running.metrics = re.search(r"http://\S+", running.process.stderr.readline())[0]
        yield running


def test_connections_are_spread_evenly(server):
    with contextlib.ExitStack() as stack:
        workers = [server.worker_of(stack.enter_context(server.connect())) for _ in range(10)]
    assert sorted(map(workers.count, server.workers())) == [5, 5]


def test_a_writer_waits_for_a_row_lock_in_another_process_and_can_be_cancelled(server):
    with server.pair() as (first, second), ThreadPoolExecutor(1) as thread:
        first.execute("CREATE TABLE locked (id int PRIMARY KEY, v int); INSERT INTO locked VALUES (1, 0)")
        first.execute("BEGIN; UPDATE locked SET v = v + 1")

        def waiting_update():
            running, query = thread.submit(second.execute, "UPDATE locked SET v = v + 10"), "pg_blocking_pids"
            until(lambda: first.execute(f"SELECT {query}({second_pid})").fetchone()[0])
            return running

        second_pid = second.info.backend_pid
        for _ in range(2):
            running = waiting_update()
            second.cancel_safe()
            assert isinstance(running.exception(TIMEOUT_S), psycopg.errors.QueryCanceled)
        running = waiting_update()
        first.execute("COMMIT")
        running.result(TIMEOUT_S)
        assert first.execute("SELECT v FROM locked").fetchall() == [(11,)]


def test_another_process_imports_a_snapshot_and_keeps_it(server):
    begin = "BEGIN ISOLATION LEVEL REPEATABLE READ"
    with server.pair() as (first, second):
        first.execute("CREATE TABLE dumped (id int PRIMARY KEY, v int)")
        first.execute("INSERT INTO dumped VALUES (1, 0), (2, 0)")
        first.execute(begin)
        (identifier,) = first.execute("SELECT pg_export_snapshot()").fetchone()
        second.execute("UPDATE dumped SET v = 5 WHERE id = 1")
        for _ in range(2):  # The end of one import leaves the snapshot to the next.
            second.execute(f"ROLLBACK; {begin}; SET TRANSACTION SNAPSHOT '{identifier}'")
            assert second.execute("SELECT sum(v) FROM dumped").fetchone() == (0,)
        first.execute("COMMIT")
        assert second.execute("SELECT v FROM dumped WHERE id = 1").fetchone() == (0,)
        with pytest.raises(psycopg.errors.SerializationFailure):
            second.execute("UPDATE dumped SET v = 7 WHERE id = 1; COMMIT")
        with pytest.raises(psycopg.errors.InvalidParameterValue):
            second.execute(f"ROLLBACK; {begin}; SET TRANSACTION SNAPSHOT '{identifier}'")
        second.execute("ROLLBACK")


def test_statistics_and_metrics_cover_all_processes(server):
    calls = "SELECT sum(calls) FROM pg_stat_statements WHERE query LIKE 'INSERT INTO counted%'"
    inserted = "SELECT sum(tup_inserted) FROM pg_stat_database"
    with server.pair() as pair:
        pair[0].execute("CREATE TABLE counted (v int)")
        until(lambda: len({each.execute(inserted).fetchone() for each in pair}) == 1)
        (n_before,) = pair[0].execute(inserted).fetchone()
        for each in pair:
            each.execute("INSERT INTO counted VALUES (1)")

        assert [each.execute(calls).fetchone() for each in pair] == [(2,), (2,)]
        until(lambda: all(each.execute(inserted).fetchone() == (n_before + 2,) for each in pair))
        assert len({each.execute("SELECT pg_postmaster_start_time()").fetchone() for each in pair}) == 1
        pair[0].execute("SELECT pg_stat_statements_reset()")
        assert [each.execute(calls).fetchone() for each in pair] == [(None,), (None,)]

        (n_sessions,) = pair[0].execute("SELECT count(*) FROM pg_stat_activity").fetchone()
        line = f'postgres_connections{{state="idle"}} {n_sessions}.0'.encode()
        until(lambda: line in urllib.request.urlopen(f"{server.metrics}/metrics").read())
        assert urllib.request.urlopen(f"{server.metrics}/readyz").status == 200


def test_a_process_that_dies_takes_only_its_connections_and_is_replaced(server):
    with server.pair() as (doomed, spared):
        doomed.execute(
            "CREATE TABLE kept (id int PRIMARY KEY, v int); INSERT INTO kept VALUES (1, 0), (2, 0)"
        )
        victim = server.worker_of(doomed)
        doomed.execute("BEGIN; UPDATE kept SET v = 1 WHERE id = 1")
        spared.execute("BEGIN; UPDATE kept SET v = 2 WHERE id = 2")

        os.kill(victim, signal.SIGKILL)

        with pytest.raises(psycopg.OperationalError):
            doomed.execute("COMMIT")
        spared.execute("UPDATE kept SET v = v + 10 WHERE id = 1; COMMIT")
        assert f"process {victim} was ended by 'Killed'" in server.process.stderr.readline()
    with server.pair() as pair:
        for each in pair:
            assert each.execute("SELECT v FROM kept ORDER BY id").fetchall() == [(10,), (2,)]


def test_the_limit_tls_a_reload_and_the_end_apply_to_all_processes(tmp_path):
    (password := tmp_path / "password").write_text("first")
    certificate, key = write_certificate(tmp_path, hashes.SHA256()).values()
    options = "--ssl-cert", certificate, "--ssl-key", key, "--require-ssl", "--password-file", password
    with command("--db", ":memory:", "--max-connections", 3, *options) as server:
        password.write_text("second")
        server.process.send_signal(signal.SIGHUP)
        assert "reloaded the passwords and the certificate" in server.process.stderr.readline()
        connections = [server.connect(password="second") for _ in range(3)]
        assert len({server.worker_of(each) for each in connections}) == 2
        with pytest.raises(psycopg.OperationalError, match="too many clients"):
            server.connect(password="second")
        workers = server.workers()

        server.process.terminate()

        assert (server.process.wait(60), server.process.stderr.read()) == (0, "")
        assert all(map(has_ended, workers))
        for each in connections:
            with pytest.raises(psycopg.errors.AdminShutdown), each:
                each.execute("SELECT 1")


def test_a_replacement_uses_the_certificate_in_force_although_its_files_have_changed(tmp_path):
    certificate, key = write_certificate(tmp_path, hashes.SHA256()).values()
    with command("--db", ":memory:", "--ssl-cert", certificate, "--ssl-key", key) as server:
        write_certificate(tmp_path, hashes.SHA256())
        trusted = shutil.copy(certificate, tmp_path / "trusted.crt")
        server.process.send_signal(signal.SIGHUP)
        assert "reloaded" in server.process.stderr.readline()
        server.connect(sslmode="verify-ca", sslrootcert=trusted).close()
        certificate.write_text("damaged")

        for each in server.workers():
            os.kill(each, signal.SIGKILL)
            assert "starting another" in server.process.stderr.readline()

        server.connect(sslmode="verify-ca", sslrootcert=trusted).close()


def test_a_reload_changes_all_processes_or_none(tmp_path):
    def reload(secret):
        password.write_text(secret)
        server.process.send_signal(signal.SIGHUP)
        return next(line for line in server.process.stderr if "reload" in line)

    def assert_in_force(secret, trusted):
        server.url = f"{address}?password={secret}&sslmode=verify-ca&sslrootcert={trusted}"
        with server.pair() as pair:
            assert [each.execute("SELECT 1").fetchone() for each in pair] == [(1,), (1,)]

    (password := tmp_path / "password").write_text("first")
    (scratch := tmp_path / "scratch").mkdir()
    certificate, key = write_certificate(tmp_path, hashes.SHA256()).values()
    options = "--ssl-cert", certificate, "--ssl-key", key, "--password-file", password
    with command("--db", tmp_path / "data", *options, TMPDIR=str(scratch)) as server:
        address, worker = server.url, server.workers()[0]
        old = shutil.copy(certificate, tmp_path / "old.crt")
        write_certificate(tmp_path, hashes.SHA256())
        shutil.rmtree(scratch)

        limits = resource.prlimit(worker, resource.RLIMIT_NOFILE)
        resource.prlimit(worker, resource.RLIMIT_NOFILE, (3, limits[1]))
        line = reload("second")
        resource.prlimit(worker, resource.RLIMIT_NOFILE, limits)
        assert "ERROR reload failed" in line
        assert f"process {worker} cannot load the new ones: [Errno 24] Too many open files" in line
        assert_in_force("first", old)

        assert "INFO reloaded" in reload("third")
        assert_in_force("third", certificate)
        with pytest.raises(psycopg.OperationalError, match="password"):
            server.connect(password="first")


@full_only
def test_a_suspended_process_fails_a_reload(tmp_path):
    (password := tmp_path / "password").write_text("first")
    with command("--db", ":memory:", "--password-file", password) as server, contextlib.ExitStack() as stack:
        suspended = server.workers()[0]
        os.kill(suspended, signal.SIGSTOP)
        stack.callback(os.kill, suspended, signal.SIGCONT)
        password.write_text("second")
        server.process.send_signal(signal.SIGHUP)

        line = next(line for line in server.process.stderr if "reload" in line)

        assert f"stay in use: the server process {suspended} is not responding" in line
        server.connect(password="first").close()


def test_process_metrics_cover_all_processes():
    def scrape():
        with urllib.request.urlopen(f"{url}/metrics", timeout=TIMEOUT_S) as response:
            found = re.findall(r"(?m)^process_(\w+) (.*)", response.read().decode())
        return {name: float(value) for name, value in found}

    def resident_bytes(pid):
        return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * resource.getpagesize()

    with command("--db", ":memory:", "--metrics", "127.0.0.1:0") as server:
        url = next(line for line in server.process.stderr if "metrics at" in line).split()[-1]
        before, workers = scrape(), server.workers()
        total = sum(map(resident_bytes, [server.process.pid, *workers]))
        assert before["resident_memory_bytes"] == pytest.approx(total, rel=0.15)

        os.kill(workers[0], signal.SIGKILL)
        assert any("starting another" in line for line in server.process.stderr)

        after = scrape()
        assert after["cpu_seconds_total"] >= before["cpu_seconds_total"]
        assert after["start_time_seconds"] == before["start_time_seconds"]


def test_a_suspended_process_receives_no_connections():
    with command("--db", ":memory:") as server, contextlib.ExitStack() as stack:
        suspended, running = server.workers()
        os.kill(suspended, signal.SIGSTOP)
        stack.callback(os.kill, suspended, signal.SIGCONT)
        time.sleep(2 * SILENCE_S)

        connections = [stack.enter_context(server.connect()) for _ in range(3)]

        assert {server.worker_of(each) for each in connections} == {running}


@pytest.mark.parametrize("n_threads", [1, 3])
def test_the_store_has_the_given_number_of_scan_threads(n_threads):
    arguments = make_parser().parse_args(["--db", ":memory:", "--scan-threads", str(n_threads)])
    with _open_store(arguments) as store:
        assert store.cluster.spec.scan_threads == n_threads


@pytest.mark.parametrize("option", ["--scan-threads", "--processes"])
def test_an_absurd_number_of_threads_or_processes_is_refused(option, capsys):
    with pytest.raises(SystemExit):
        make_parser().parse_args([option, "100000"])
    assert "must be at most" in capsys.readouterr().err


def test_the_workers_end_with_the_main_process(tmp_path):
    with command("--db", tmp_path) as server, server.connect() as connection:
        connection.execute("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")
        workers = server.workers()
        server.process.kill()
        until(lambda: all(map(has_ended, workers)))


def test_every_process_reports_the_follower(source, tmp_path):
    source.execute(
        "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1); CREATE PUBLICATION p FOR TABLE t"
    )
    with (
        command("--db", ":memory:", "--follow", source.url, "--publication", "p") as server,
        server.pair() as pair,
    ):
        state = "SELECT publication, state FROM crescando_followers"
        until(lambda: all(each.execute(state).fetchall() == [("p", "following")] for each in pair))
        source.execute("INSERT INTO t VALUES (2)")
        for each in pair:
            each.execute("SET crescando.max_lag = '1s'")
        until(lambda: all(each.execute("SELECT count(*) FROM t").fetchone() == (2,) for each in pair))
