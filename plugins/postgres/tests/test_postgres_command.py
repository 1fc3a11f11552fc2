"""The command ``crescando-postgres``."""

import contextlib
import os
import re
import resource
import signal
import socket
import subprocess
import sys
import time
import types
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest
from crescando_postgres import Limits
from crescando_postgres.__main__ import _fit_descriptors, main
from cryptography.hazmat.primitives import hashes
from postgres_socket import TIMEOUT_S, Client, encrypted, logged_in, sqlstates, write_certificate
from test_postgres_outages import stalled

import crescando
from crescando.certificates import Authority


@pytest.fixture(autouse=True)
def no_passwords(monkeypatch):
    monkeypatch.delenv("CRESCANDO_PASSWORD", raising=False)
    monkeypatch.delenv("CRESCANDO_READONLY_PASSWORD", raising=False)


@contextlib.contextmanager
def command(*arguments):
    line = [sys.executable, "-m", "crescando_postgres", "--listen", "127.0.0.1:0", *map(str, arguments)]
    with subprocess.Popen(line, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            printed = process.stdout.readline()
            pattern = r"listening on (postgresql://crescando(?::(\w+))?@127\.0\.0\.1:(\d+)/crescando)\n"
            found = re.fullmatch(pattern, printed)
            assert found, printed or process.stderr.read()
            yield types.SimpleNamespace(process=process, url=found[1], password=found[2], port=int(found[3]))
        finally:
            process.kill()


def stop(server, number):
    server.process.send_signal(number)
    output = server.process.communicate(timeout=TIMEOUT_S)
    return server.process.returncode, *output


@pytest.mark.parametrize("number", [signal.SIGTERM, pytest.param(signal.SIGINT, marks=pytest.mark.full)])
def test_a_signal_shuts_the_server_down_cleanly(tmp_path, number, monkeypatch):
    # If the kernels are still loading at exit, Python can print an ignored exception from `weakref`.
    monkeypatch.setenv("CRESCANDO_KERNELS", "numpy")
    with command("--db", tmp_path / "data") as server, logged_in(server) as client:
        assert len(server.password) >= 32
        assert sqlstates(client.run("CREATE TABLE t (k INT PRIMARY KEY)")) == []
        assert sqlstates(client.run("INSERT INTO t VALUES (1)")) == []
        assert sqlstates(client.run("BEGIN; INSERT INTO t VALUES (2)")) == []

        assert stop(server, number) == (0, "", "")
        assert sqlstates(client.receive()) == ["57P01"]
    with crescando.open(tmp_path / "data") as store:
        assert store.sql("SELECT k FROM t").rows() == [(1,)]


@pytest.mark.full
@pytest.mark.parametrize("processes", [1, 2])
def test_a_write_without_an_outcome_neither_delays_nor_fails_the_shutdown(tmp_path, processes):
    Authority.create(certs := tmp_path / "certs")
    with crescando.open() as store:
        store.sql("CREATE TABLE t (k INT PRIMARY KEY)")
        arguments = "--db", store.serve(tls=certs), "--tls", certs, "--processes", processes
        with command(*arguments) as server, logged_in(server) as client, ThreadPoolExecutor(1) as pool:
            assert sqlstates(client.run("INSERT INTO t VALUES (1)")) == []
            with stalled(store):
                answer = pool.submit(client.run, "INSERT INTO t VALUES (1)")
                time.sleep(1)
                began_s = time.monotonic()
                status, _, log = stop(server, signal.SIGTERM)
                assert time.monotonic() - began_s < 35, "it has waited until the connection was lost"
            assert status == 0, log
            assert sqlstates(answer.result()) == ["40003"]


@pytest.mark.full
def test_the_version_is_printed_without_other_options(capsys):
    with pytest.raises(SystemExit) as ended:
        main(["--version"])

    assert (ended.value.code, capsys.readouterr().out) == (0, f"crescando-postgres {crescando.__version__}\n")


def test_given_passwords_are_used_and_never_printed(tmp_path, monkeypatch):
    monkeypatch.setenv("CRESCANDO_PASSWORD", "secret-overridden")
    monkeypatch.setenv("CRESCANDO_READONLY_PASSWORD", "secret-reading")
    (tmp_path / "password").write_bytes(b"secret-writing\r\n")
    with command("--db", ":memory:", "--password-file", tmp_path / "password") as server:
        assert server.password is None
        for user, password, errors in (
            ("crescando", "secret-writing", []),
            ("crescando", "secret-overridden", ["28P01"]),
            ("crescando", "secret-reading", ["28P01"]),
            ("crescando_readonly", "secret-reading", []),
            ("secret-writing", "crescando", ["28P01"]),
        ):
            with Client(server.port) as client:
                assert sqlstates(client.log_in(password, user=user)) == errors
        status, output, log = stop(server, signal.SIGTERM)
    assert (status, output, log.count("authentication failed")) == (0, "", 3)
    assert "secret" not in log


@pytest.mark.full
def test_two_servers_front_one_cluster(tmp_path):
    subprocess.run(
        [sys.executable, "-m", "crescando", "certs", "init"], cwd=tmp_path, check=True, timeout=TIMEOUT_S
    )
    with crescando.open(storages=3, replication=2) as store:
        arguments = "--db", store.serve(tls=tmp_path / "certs"), "--tls", tmp_path / "certs"
        with (
            command(*arguments) as first,
            command(*arguments) as second,
            psycopg.connect(first.url, autocommit=True) as writer,
            psycopg.connect(second.url, autocommit=True) as reader,
        ):
            writer.execute("CREATE TABLE t (k INT PRIMARY KEY)")
            writer.execute("INSERT INTO t VALUES (1), (2)")
            assert stop(first, signal.SIGTERM) == (0, "", "")
            assert reader.execute("SELECT k FROM t ORDER BY k").fetchall() == [(1,), (2,)]


@pytest.mark.full
@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
@pytest.mark.parametrize("is_tls", [False, True], ids=["plain", "tls"])
def test_1000_idle_connections_take_at_most_100_mb(tmp_path, is_tls):
    def resident_bytes_when_idle():
        # The first query starts loading the scan kernels, which takes memory once.
        stat, ticks = Path(f"/proc/{server.process.pid}/stat"), [-10]
        for _ in range(120):
            fields = stat.read_text().rpartition(")")[2].split()
            ticks.append(int(fields[11]) + int(fields[12]))
            if ticks[-1] - ticks[-2] < 5:
                break
            time.sleep(1)
        return int(fields[21]) * os.sysconf("SC_PAGESIZE")

    def connect():
        client = stack.enter_context(encrypted(server, files) if is_tls else Client(server.port))
        client.log_in(server.password)
        assert (b"C", b"SELECT 1\0") in client.run("SELECT count(*) FROM t")

    files = write_certificate(tmp_path, hashes.SHA256())
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with contextlib.ExitStack() as stack:
        stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, (soft, hard))
        resource.setrlimit(resource.RLIMIT_NOFILE, (256, hard))  # The server must raise what it inherits.
        tls = "--ssl-cert", files["certificate"], "--ssl-key", files["key"]
        server = stack.enter_context(command("--db", ":memory:", *tls))
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 2000), hard))
        with logged_in(server) as client:
            client.run("CREATE TABLE t (k INT PRIMARY KEY)")
        connect()
        before = resident_bytes_when_idle()
        for _ in range(1000):
            connect()
        growth = resident_bytes_when_idle() - before
    print(f"1,000 idle connections add {growth / 1e6:.1f} MB to {before / 1e6:.0f} MB")
    assert growth <= 100e6


def test_a_low_limit_on_open_files_lowers_the_connection_limits(monkeypatch, caplog):
    monkeypatch.setattr(resource, "getrlimit", lambda _: (256, 1024))
    monkeypatch.setattr(resource, "setrlimit", lambda *_: None)

    limits = _fit_descriptors(Limits())

    assert (limits.max_connections, limits.max_pending_logins) == (784, 112)
    assert "allows only 784 connections" in caplog.text


def failure(capsys, *arguments):
    assert main(["--listen", "127.0.0.1:0", *map(str, arguments)]) == 1
    output, error = capsys.readouterr()
    assert (output, error.count("\n")) == ("", 1)
    return error


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--listen", "5432"], "HOST:PORT"),
        (["--require-ssl"], "--ssl-cert and --ssl-key"),
        (["--password-file", "missing"], "cannot read the password file missing"),
        (["--password-file", "empty"], "the password of crescando is empty"),
        (["--readonly-password-file", "empty"], "the password of crescando_readonly is empty"),
        (["--max-message-mib", "1024"], "at least the limit on one message"),
        (["--db", ""], "--db is empty"),
        (["--db", "empty"], "empty"),
        (["--db", "postgresql://127.0.0.1"], "crescando://"),
    ],
)
def test_a_mistake_gets_one_error_and_creates_nothing(tmp_path, monkeypatch, capsys, arguments, message):
    monkeypatch.chdir(tmp_path)
    Path("empty").touch()

    assert message in failure(capsys, "--db", "data", *arguments)
    assert os.listdir() == ["empty"]


def test_a_port_or_directory_in_use_gets_one_error(tmp_path, capsys):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        error = failure(capsys, "--db", tmp_path, "--listen", address)
    assert f"cannot listen on {address}: Address already in use" in error
    with crescando.open(tmp_path):
        assert str(tmp_path) in failure(capsys, "--db", tmp_path)
