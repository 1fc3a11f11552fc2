"""Reloading passwords and certificates, and the notification to systemd."""

import os
import signal
import socket
import subprocess
import sys

import pytest
from crescando_postgres import Endpoint, ServerThread
from crescando_postgres.passwords import Password, read_password
from cryptography.hazmat.primitives import hashes
from postgres_socket import TIMEOUT_S, Client, encrypted, sqlstates, write_certificate
from test_postgres_command import command, stop

from crescando.errors import SpecError
from tests.scale import full_only


def accepts(server, files, password, **options):
    with encrypted(server, files) as client:
        return not sqlstates(client.log_in(password, **options))


def test_sighup_reloads_everything_or_nothing(tmp_path, monkeypatch):
    def reload():
        server.process.send_signal(signal.SIGHUP)
        return next(line for line in server.process.stderr if "authentication failed" not in line)

    files, owner, reader = write_certificate(tmp_path, hashes.SHA256()), tmp_path / "a", tmp_path / "b"
    owner.write_text("first\n")
    reader.write_text("reading\n")
    options = "--password-file", owner, "--readonly-password-file", reader, "--ssl-cert", files["certificate"]
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("NOTIFY_SOCKET", "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind("notify")
        systemd.settimeout(TIMEOUT_S)
        with (
            command("--db", ":memory:", *options, "--ssl-key", files["key"]) as server,
            encrypted(server, files) as client,
        ):
            assert systemd.recv(64) == b"READY=1"
            client.log_in("first")
            owner.write_text("second\n")
            reader.write_text("looking\n")
            write_certificate(tmp_path, hashes.SHA256())
            assert "reloaded" in reload()
            assert accepts(server, files, "second")
            assert accepts(server, files, "looking", user="crescando_readonly")
            assert not accepts(server, files, "first")

            owner.write_text("third\n")
            for damage, cause in (
                (lambda: reader.write_text(""), "is empty"),
                (lambda: files["key"].write_text("half"), "server.key"),
                (reader.unlink, "cannot read the password file"),
            ):
                damage()
                line = reload()
                assert "ERROR reload failed" in line
                assert cause in line
                assert accepts(server, files, "second")
            assert client.run("SELECT 1")[-2] == (b"C", b"SELECT 1\0")
            assert stop(server, signal.SIGTERM) == (0, "", "")


STARTING = """
import os, pathlib, signal, sys

def audit(event, arguments):
    if event == "socket.bind":  # After the password has been read.
        pathlib.Path("password").write_text("new")
    if event == "socket.bind" or (event, arguments[:1]) == ("import", ("crescando",)):
        os.kill(os.getpid(), signal.SIGHUP)

signal.signal(signal.SIGHUP, signal.SIG_DFL)
sys.addaudithook(audit)
from crescando_postgres.__main__ import main
main(["--db", ":memory:", "--listen", "127.0.0.1:0", "--password-file", "password"])
"""


@full_only
def test_sighup_during_the_start_takes_effect_before_the_first_login(tmp_path):
    (tmp_path / "password").write_text("old")
    with subprocess.Popen([sys.executable, "-c", STARTING], cwd=tmp_path, stdout=subprocess.PIPE) as process:
        try:
            port = process.stdout.readline().rpartition(b":")[2].partition(b"/")[0]
            with Client(int(port)) as client:
                assert client.log_in("new")[-1] == (b"Z", b"I")
        finally:
            process.kill()


def test_a_login_in_progress_keeps_its_channel_binding(server, tmp_path):
    files = write_certificate(tmp_path, hashes.SHA256())
    endpoint = Endpoint("127.0.0.1:0", **files)
    with (
        ServerThread(server.store, endpoint, read_only_password="reading") as running,
        encrypted(running, files) as client,
    ):
        old = endpoint.channel_binding
        write_certificate(tmp_path, hashes.SHA256())
        with pytest.raises(SpecError, match="must differ"):
            running.reload(password="reading")
        assert endpoint.channel_binding == old

        running.reload(password="new")

        assert ":new@" in running.url
        assert client.log_in("new", binding=old)[-1] == (b"Z", b"I")
        assert accepts(running, files, "new", binding=endpoint.channel_binding)
        assert not accepts(running, files, "new", binding=old)
        assert accepts(running, files, "reading", user="crescando_readonly")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_password_file_from_windows(tmp_path, encoding):
    (tmp_path / "password").write_bytes(" größe 1\r\n".encode(encoding))
    assert read_password(str(tmp_path / "password")) == " größe 1"


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16"])
def test_a_password_file_must_be_utf8(tmp_path, encoding):
    (tmp_path / "password").write_bytes("größe\r\n".encode(encoding))
    with pytest.raises(SpecError, match="save it as UTF-8"):
        read_password(str(tmp_path / "password"))


@pytest.mark.parametrize(("password", "warns"), [("tea pot", False), ("teapot ", True), ("tea\npot", True)])
def test_stray_white_space_is_kept_with_a_warning(tmp_path, caplog, password, warns):
    (tmp_path / "password").write_text(password + "\n")
    assert read_password(str(tmp_path / "password")) == password
    assert ("surrounding spaces" in caplog.text) == warns
    assert password not in caplog.text


def test_a_pipe_is_read_once():
    source, sink = os.pipe()
    os.write(sink, b"secret\n")
    os.close(sink)
    with open(source):
        assert Password(f"/dev/fd/{source}", "").current() == "secret"
