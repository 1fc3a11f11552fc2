"""Stores that a script opens at its top, with the default start method of `multiprocessing`."""

import os
import subprocess
import sys

import pytest

import crescando

pytestmark = pytest.mark.slow

MAIN = """
from concurrent.futures import ProcessPoolExecutor
import crescando
from database import done, store

def record(number):
    done.insert({"n": number}).result()
    return done.count()

if __name__ == "__main__":
    with ProcessPoolExecutor(1) as pool:
        print(list(pool.map(record, [1, 2])), done.count())
    store.close()
    crescando.open("data").close()  # The fork server is still running.
"""

DATABASE = """
import crescando
store = crescando.%s
store.sql("CREATE TABLE IF NOT EXISTS done (n BIGINT PRIMARY KEY)")
done = store.table("done")
"""


def run(folder, opening):
    (folder / "main.py").write_text(MAIN)
    (folder / "database.py").write_text(DATABASE % opening)
    environment = os.environ | {"CRESCANDO_KERNELS": "numpy"}
    command = [sys.executable, "main.py"]
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=120)


@pytest.mark.parametrize(("opening", "n_seen"), [("open('data', shared=True)", 2), ("open()", 0)])
def test_each_worker_opens_its_own_store(tmp_path, opening, n_seen):
    done = run(tmp_path, opening)
    assert (done.stdout, done.stderr) == (f"[1, 2] {n_seen}\n", "")


def test_each_worker_has_its_own_connection(tmp_path):
    with crescando.open(tmp_path / "served") as store:
        store.serve()
        assert run(tmp_path, "connect('served')").stdout == "[1, 2] 2\n"


def test_a_worker_explains_why_it_cannot_open_the_directory(tmp_path):
    done = run(tmp_path, "open('data')")
    assert done.returncode
    assert "shared=True" in done.stderr
