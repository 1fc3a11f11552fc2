"""The applications of the guide to embedding, under its commands."""

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
from contextlib import suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

DOCS = Path(__file__).parents[2] / "docs"
GUIDE = (DOCS / "guide/embedding.md").read_text()
ADDRESS = {"flask": "--port {}", "gunicorn": "--bind 127.0.0.1:{}", "uvicorn": "--port {}"}


def visit(port):
    deadline_s = time.monotonic() + 120
    while time.monotonic() < deadline_s:
        with suppress(ConnectionError):
            connection = HTTPConnection("127.0.0.1", port, timeout=120)
            connection.request("GET", "/home", headers={"Connection": "close"})
            return json.load(connection.getresponse())[0]
        time.sleep(0.1)
    pytest.fail("the server has not started")


@pytest.mark.parametrize("server", ADDRESS)
def test_the_server_counts_visits(tmp_path, server):
    shutil.copytree(DOCS / "examples", tmp_path, dirs_exist_ok=True)
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    command = re.search(rf"^{server} .*", GUIDE, re.MULTILINE)[0].replace("--workers 4", "--workers 2")
    arguments = [sys.executable, "-m", *command.split(), *ADDRESS[server].format(port).split()]
    with subprocess.Popen(arguments, cwd=tmp_path, start_new_session=True) as process:
        try:
            assert [visit(port)["n"] for _ in range(20)] == list(range(1, 21))
            if server == "flask":
                source = tmp_path / "flask_app.py"
                source.write_text(source.read_text().replace("AS n", "AS edited"))
                for _ in range(200):
                    if "edited" in (reply := visit(port)):
                        break
                    source.touch()
                    time.sleep(0.3)
                assert reply["edited"] > 20
        finally:
            os.killpg(process.pid, signal.SIGKILL)


def test_the_test_suite_passes(tmp_path):
    shutil.copy(DOCS / "examples/test_invoices.py", tmp_path)
    done = subprocess.run(
        [sys.executable, "-m", "pytest"], cwd=tmp_path, capture_output=True, text=True, timeout=120
    )
    assert "1 passed" in done.stdout
