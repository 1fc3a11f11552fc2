import io
import json
import signal
import sys
from pathlib import Path

import pytest

from crescando.tools.cli.main import main

TARGET = ["--db", "db", "--table", "t"]


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("in.csv").write_text("Id;Day;Note\n1;03/04/2024;=A1\n")


def test_load_and_export(capfd, monkeypatch):
    assert main(["load", "in.csv", *TARGET]) == 2
    assert "in.csv, line 2, column 'day'" in capfd.readouterr().err
    assert not Path("db").exists()

    assert main(["load", "in.csv", *TARGET, "--key", "Id", "--date-order", "dmy", "--type", "id=int8"]) == 0
    printed = capfd.readouterr().out
    assert "delimiter: ';'" in printed
    assert printed.endswith("columns: id int8, day date, note string\nloaded 1 row into new table t\n")

    assert main(["export", "-", *TARGET]) == 0
    assert capfd.readouterr().out == 'id,day,note\n1,2024-04-03,"\'=A1"\n'

    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(b'{"id": 2}')))
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    monkeypatch.setenv("TERM", "xterm")
    assert main(["load", "-", *TARGET, "--json"]) == 0
    out, err = capfd.readouterr()
    assert json.loads(out)["rows"] == 1
    assert "loading" in err
    assert "warning: columns that the file lacks are NULL: day, note" in err


def test_sigterm_leaves_nothing(monkeypatch):
    monkeypatch.setattr("crescando.StagedPart.finish", lambda _: signal.raise_signal(signal.SIGTERM))
    previous = signal.signal(signal.SIGTERM, signal.SIG_DFL)
    try:
        assert main(["load", "in.csv", *TARGET, "--date-order", "dmy"]) == 130
    finally:
        signal.signal(signal.SIGTERM, previous)
    assert not Path("db").exists()
