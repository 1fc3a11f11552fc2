"""A store under the libraries that freeze the clock in tests."""

import subprocess
import sys

import pytest

PROGRAM = """
import datetime, sys
import freezegun, time_machine

library, order, folder = sys.argv[1:]
sys.modules["uvloop"] = None  # The standard event loop reads the clock through the module.

def opened():
    import crescando
    return crescando.open(folder, shared=True)

def use(store):
    today, now = datetime.date.today(), datetime.datetime.now(datetime.UTC)
    store.sql("CREATE TABLE t (id INT, d DATE, at TIMESTAMPTZ, made TIMESTAMPTZ DEFAULT now())")
    store.sql("INSERT INTO t (id, d, at) VALUES (1, $1, $2)", [today, now])
    store.table("t").insert([{"id": 2, "d": today, "at": now}]).result()
    store.sql("INSERT INTO t (id, d, at) SELECT 3, d, at FROM t WHERE id = 1")
    rows = store.sql("SELECT d, at, made, now() FROM t WHERE d = $1 AND at = $2", [today, now]).rows()
    assert [row[:2] for row in rows] == [(today, now)] * 3, rows
    assert all(abs(each - now).days == 0 for row in rows for each in row[2:]), rows
    store.sql("DROP TABLE t")

store = opened() if order == "open first" else None
for year in (2099, 2021):
    moment = datetime.datetime(year, 3, 4, tzinfo=datetime.UTC)
    with freezegun.freeze_time(moment) if library == "freezegun" else time_machine.travel(moment, tick=False):
        use(store := store or opened())
    use(store)
"""


@pytest.mark.parametrize(
    ("library", "order"),
    [("freezegun", "open first"), ("freezegun", "freeze first"), ("time-machine", "open first")],
)
def test_dates_follow_the_clock_and_timers_do_not(tmp_path, library, order):
    command = [sys.executable, "-c", PROGRAM, library, order, tmp_path]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100)
    assert not done.stderr, done.stderr
    assert done.returncode == 0
