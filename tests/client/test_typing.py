"""The results of SQL statements pass strict type checking without casts, and misspellings do not."""

import asyncio
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

import crescando
from tests.scale import full_only

PROGRAM = """
from typing import Any, assert_type

import crescando

async def use(runner: crescando.Session | crescando.SerializableTransaction) -> None:
    assert_type(runner.sql("INSERT INTO t VALUES (1)").affected, int)
    assert_type(runner.sql_nowait("INSERT INTO t VALUES (2)").result(5.0).affected, int)
    assert_type(runner.sql_many("INSERT INTO t VALUES (?)", [(3,), (4,)]), int)
    assert_type(runner.sql("SELECT id FROM t").rows(), list[tuple[Any, ...]])
    assert_type((await runner.sql_nowait("SELECT id FROM t")).rows(), list[tuple[Any, ...]])
    handle: crescando.SqlHandle = runner.sql_nowait("SELECT count(*) FROM t")
    [(count,)] = await handle.wait()
    answer: crescando.Answer = runner.sql("SELECT id FROM t")
    written: crescando.WriteResult = runner.sql("DELETE FROM t")
    assert handle.done() and count == len(answer) == written.affected == 4

async def misuse(session: crescando.Session, tx: crescando.SerializableTransaction) -> None:
    session.sql("SELECT 1").rowz()  # error
    session.sql_nowait("SELECT 1").rows()  # error
    session.sql_nowait("SELECT 1").result().afected  # error
    (await session.sql_nowait("SELECT 1")).rowz()  # error
    session.sql_many("DELETE FROM t", []).affected  # error
    tx.sql("DELETE FROM t").afected  # error
    (await tx.sql_nowait("SELECT 1")).rowz()  # error
"""


def test_the_program_runs():
    names = {}
    exec(PROGRAM, names)
    with crescando.open() as store:
        assert isinstance(store.sql("CREATE TABLE t (id INTEGER PRIMARY KEY)"), crescando.SqlResult)
        asyncio.run(names["use"](store))
        with store.begin() as tx:
            asyncio.run(names["use"](tx))


@full_only
@pytest.mark.slow
def test_mypy_reports_exactly_the_misuses(tmp_path):
    pytest.importorskip("mypy")
    (tmp_path / "program.py").write_text(PROGRAM)

    checked = subprocess.run(
        [sys.executable, "-m", "mypy", "--strict", "--follow-imports=silent", "program.py"],
        cwd=tmp_path,
        env={**os.environ, "MYPYPATH": str(Path(crescando.__file__).parents[1])},
        capture_output=True,
        text=True,
        check=False,
    )

    errors = re.findall(r"^program.py:(\d+): error: .*\[(.+)\]$", checked.stdout, re.MULTILINE)
    marked = [str(n) for n, line in enumerate(PROGRAM.split("\n"), 1) if line.endswith("# error")]
    assert errors == [(line, "attr-defined") for line in marked], checked.stdout + checked.stderr
