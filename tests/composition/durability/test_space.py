"""Deleted values and failed writes do not keep their space."""

import errno
import struct
import subprocess
import sys
import time
from random import Random

import numpy as np
import pytest

import crescando
from crescando.composition.durability.checkpoint import CheckpointWriter
from crescando.composition.durability.directory import DataDirectory
from crescando.composition.durability.disk import unwritable
from crescando.engine.storage.vacuum import REWRITTEN_ROWS
from crescando.errors import DeadlineError
from tests.cluster.test_large_writes import eventually
from tests.cluster.test_shared import repeating
from tests.scale import quick_cases, scaled

NUMBER = 0x1234_5678_9ABC_DEF1


def files_of(path):
    return [each for each in path.rglob("*") if each.is_file()]


def size_of(path):
    return sum(each.stat().st_size for each in files_of(path))


def memory_of(store):
    return sum(each.get("bytes", 0) for name, each in store.cluster.statistics().items() if "storage" in name)


def unshared(kind):
    if subprocess.run(["sh", "-c", f"unshare -r {kind} true"], check=False).returncode:
        pytest.skip("needs user namespaces")
    return ["unshare", "-r", kind]


def python(code, path):
    return [sys.executable, "-c", f"import crescando, sys\npath = sys.argv[1]\n{code}", str(path)]


def output_of(command):
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def on_volume(path, megabytes, code):
    script = f'mount -t tmpfs -o size={megabytes}m volume "$0" && exec "$@"'
    return output_of([*unshared("-m"), "sh", "-c", script, str(path), *python(code, path / "data")])


@pytest.mark.timeout(600)
@pytest.mark.parametrize(("n_rows", "n_replaced", "length"), [(1, 1, 20_000), (2_000, 300, 100)])
def test_replaced_strings_do_not_accumulate(tmp_path, n_rows, n_replaced, length):
    random, fresh, sizes = Random(1), None, []
    for _ in range(scaled(25, 1_000) + 1):
        with crescando.open(tmp_path) as store:
            store.sql("CREATE TABLE IF NOT EXISTS t (id INT PRIMARY KEY, body TEXT)")
            keys = random.sample(range(n_rows), n_replaced if fresh else n_rows)
            store.table("t").upsert([(key, random.randbytes(length // 2).hex()) for key in keys]).result()
        sizes.append(size_of(tmp_path))
        fresh = sizes[0]
    assert max(sizes) <= 3 * fresh


@pytest.mark.parametrize("limit", ["QUICK_ROWS", "QUICK_BYTES"])
def test_replaced_strings_do_not_accumulate_in_a_large_table(tmp_path, monkeypatch, limit):
    monkeypatch.setattr(f"crescando.engine.storage.vacuum.{limit}", 0)
    random, sizes = Random(1), []
    for _ in range(12):
        with crescando.open(tmp_path) as store:
            store.sql("CREATE TABLE IF NOT EXISTS t (id INT PRIMARY KEY, body TEXT)")
            store.table("t").upsert([(key, random.randbytes(2_000).hex()) for key in range(1_000)]).result()
        sizes.append(size_of(tmp_path))
    assert max(sizes) <= 3 * sizes[0]


def test_few_long_strings_are_collected_while_the_store_runs():
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id INT PRIMARY KEY, body TEXT)")
        for number in range(200):
            store.table("t").upsert([(1, str(number) * 30_000)]).result()
        eventually(lambda: memory_of(store) < 2e6)


@pytest.mark.parametrize("change", ["DELETE FROM t WHERE id > 9", "UPDATE t SET body = NULL"])
def test_strings_are_collected_although_none_is_added(change):
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id INT PRIMARY KEY, body TEXT)")
        store.table("t").insert([(key, f"{key:0200}") for key in range(100_000)]).result()
        store.sql(change)
        eventually(lambda: memory_of(store) < 8e6)


@quick_cases(every=3)
@pytest.mark.parametrize("n_rows", [10, 3 * REWRITTEN_ROWS])
@pytest.mark.parametrize("reopens", [False, True])
@pytest.mark.parametrize("options", [{}, {"storages": 3, "replication": 2}, {"shared": True}], ids=str)
@pytest.mark.parametrize(
    "change",
    [
        "DELETE FROM t WHERE id = 0 RETURNING *",
        "UPDATE t SET s = NULL, n = NULL WHERE id = 0",
        "DROP TABLE t",
    ],
)
def test_vacuum_removes_values_from_the_files(tmp_path, n_rows, reopens, options, change):
    def found():
        content = b"".join(each.read_bytes() for each in files_of(tmp_path))
        forms = struct.pack("<q", NUMBER), struct.pack(">q", NUMBER), str(NUMBER).encode()
        return b"top secret" in content, any(each in content for each in forms)

    with crescando.open(tmp_path, **options) as store:
        store.sql("CREATE TABLE t (id BIGINT PRIMARY KEY, s TEXT, n BIGINT)")
        keys = np.arange(n_rows)
        store.table("t").insert({"id": keys, "s": keys.astype(str), "n": keys << 30}).result()
        store.sql("CREATE TABLE kept AS SELECT * FROM t")
        store.sql(f"UPDATE t SET s = 'top secret', n = {NUMBER} WHERE id = 0")
    assert found() == (True, True)
    store = crescando.open(tmp_path, **options)
    store.sql(change)
    if reopens:
        store.close()
        store = crescando.open(tmp_path, **options)
    with store:
        store.sql("VACUUM")
        assert found() == (False, False)
    with crescando.open(tmp_path) as store:
        for name in store.tables():
            intact = (
                f"SELECT count(*) FROM {name} WHERE id > 0 AND s = CAST(id AS TEXT) AND n = id * {1 << 30}"
            )
            assert store.sql(intact).rows() == [(n_rows - 1,)]


def test_vacuum_runs_beside_writes_and_transactions(tmp_path, caplog):
    with crescando.open(tmp_path) as store:
        store.sql("CREATE TABLE t (id BIGINT PRIMARY KEY, s TEXT)")
        store.table("t").insert([(key, str(key)) for key in range(100_000)]).result()
        with repeating(
            lambda n: store.sql("UPDATE t SET s = 'new ' || s WHERE id = ?", [2 * n]),
            lambda n: store.sql("DELETE FROM t WHERE id = ?", [2 * n + 1]),
        ) as (counts, await_progress):
            for _ in range(5):
                await_progress()
                store.sql("VACUUM")
        assert store.table("t").count("s = 'new ' || id") == counts[0]
        assert store.table("t").count("s = CAST(id AS TEXT)") == 100_000 - sum(counts)
        with store.begin() as tx:
            tx.sql("UPDATE t SET s = 'all'")
            tx.sql("VACUUM")
        assert "skipped table 't'" in caplog.text
        assert store.sql("SELECT DISTINCT s FROM t").rows() == [("all",)]


FILLING = {
    "load": """
        with store.begin_load("t", job="large") as load:
            with store.stage(load.ticket, 0, 0) as part:
                part.write({"v": random.integers(2, 2**60, 5_000_000)})
                receipt = part.finish()
            load.commit([receipt])""",
    "inserts": """
        for _ in range(5_000):
            store.table("t").insert({"v": random.integers(2, 2**60, 5_000)}).result()""",
    "updates": """
        for number in range(100):
            store.table("t").insert({"v": numpy.arange(2, 250_000)}).result()
            store.sql("UPDATE t SET v = 2 + v % 99991 * 92233720368547 WHERE v > 1")
            store.sql("VACUUM")""",
}


@quick_cases("load-32-True", "inserts-32-False", "updates-6-True")
@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("megabytes", [6, 32])
@pytest.mark.parametrize("filling", FILLING)
def test_a_store_that_has_filled_its_volume_opens_again(tmp_path, filling, megabytes, shared):
    code = f"""
import numpy, pytest
random = numpy.random.default_rng(1)
with crescando.open(path) as store:
    store.sql("CREATE TABLE t (v BIGINT)")
    store.sql("INSERT INTO t VALUES (1)")
    with pytest.raises(crescando.errors.CrescandoError, match="space"):{FILLING[filling]}
with crescando.open(path, shared={shared}) as store:
    store.sql("DELETE FROM t WHERE v > 1")
    store.sql("VACUUM")
    print(store.table("t").count())
"""
    assert on_volume(tmp_path, megabytes, code) == "1"


@pytest.mark.parametrize("engine", ["scan", "kv"])
def test_openings_without_room_for_a_checkpoint_continue_the_log(tmp_path, monkeypatch, engine):
    def without_room(*_):
        raise unwritable("rows", OSError(errno.ENOSPC, "No space left on device"))

    def interrupt(*_):
        raise InterruptedError

    def rows_of(store):
        return [sorted(store.table(name).select().rows()) for name in ("keyed", "keyless")]

    def change(store, n):
        store.sql("INSERT INTO keyless VALUES (?), (?)", [n, n])
        store.sql("UPDATE keyless SET n = n + 10")
        store.sql(f"ALTER TABLE keyed ADD COLUMN c{n} INT DEFAULT {n}")
        for is_committed in True, False:
            load = store.begin_load("keyed", job=f"{n} {is_committed}", columns=["id"])
            with store.stage(load.ticket, 0, 0) as part:
                part.write({"id": [2 * n + is_committed]})
                receipt = part.finish()
            if is_committed:
                load.commit([receipt])

    with crescando.open() as model:
        with crescando.open(tmp_path, engine=engine) as store:
            for each in model, store:
                each.sql("CREATE TABLE keyed (id INT PRIMARY KEY)")
                each.sql("CREATE TABLE keyless AS SELECT 0 AS n")
        monkeypatch.setattr(CheckpointWriter, "begin", without_room)
        monkeypatch.setattr(CheckpointWriter, "publish", without_room)
        monkeypatch.setattr("crescando.cluster.embedded.Cluster.checkpoint", lambda *_: None)
        for n in range(4):
            with crescando.open(tmp_path, engine=engine) as store:
                assert rows_of(store) == rows_of(model)
                change(store, n)
                change(model, n)
            with max(tmp_path.glob("generation-*/*/log-*")).open("ab") as log:
                log.write(b"torn" * (n % 2))
            with monkeypatch.context() as patches, pytest.raises(InterruptedError):  # noqa: PT012
                patches.setattr(DataDirectory, "commit", interrupt)
                crescando.open(tmp_path, engine=engine)
        monkeypatch.undo()
        for _ in range(2):
            with crescando.open(tmp_path, engine=engine) as store:
                assert rows_of(store) == rows_of(model)
    assert len(list(tmp_path.glob("generation-*/*/log-*"))) == 1
    assert len(list(tmp_path.glob("set-aside/*"))) == 2


def test_only_an_explicit_timeout_limits_a_long_vacuum(monkeypatch):
    def slow_steps(_):
        end_s = time.monotonic() + 3
        while time.monotonic() < end_s:
            yield

    monkeypatch.setattr("crescando.engine.scan.engine.vacuum_steps", slow_steps)
    with crescando.open(timeout_s=2) as store:
        store.sql("CREATE TABLE t AS SELECT 1 AS v")
        start_s = time.monotonic()
        store.sql("VACUUM")
        assert time.monotonic() - start_s > 2
        with pytest.raises(DeadlineError):
            store.sql("VACUUM", timeout_s=0.5)


def test_vacuum_has_no_effect_in_a_read_only_session(tmp_path):
    with crescando.open(tmp_path) as store:
        store.sql("CREATE TABLE t AS SELECT 1 AS v")
        before = files_of(tmp_path)
        store.subsession(read_only=True).sql("VACUUM")
        assert files_of(tmp_path) == before


def test_opening_deletes_unreferenced_files_before_it_writes(tmp_path):
    code = """
import contextlib, glob
with crescando.open(path) as store:
    store.sql("CREATE TABLE t AS SELECT 1 AS v")
for shared in False, True:
    (folder,) = glob.glob(f"{path}/gen*/*/rows")
    with contextlib.suppress(OSError), open(f"{folder}/000099.rows", "wb") as file:
        file.write(bytes(8 << 20))
    with crescando.open(path, shared=shared) as store:
        print(store.table("t").count())
"""
    assert on_volume(tmp_path, 4, code) == "1\n1"


@quick_cases("True")
@pytest.mark.parametrize("shared", [False, True])
def test_restarts_do_not_use_up_the_reserve(tmp_path, shared):
    code = f"""
import numpy, pytest, shutil
random, free = numpy.random.default_rng(1), []
for _ in range(6):
    with crescando.open(path, shared={shared}) as store:
        store.sql("CREATE TABLE IF NOT EXISTS t (id SERIAL, v BIGINT)")
        with pytest.raises(crescando.errors.DiskError, match="space"):
            for _ in range(5_000):
                store.table("t").insert({{"v": random.integers(2**60, size=2_000)}}).result()
        assert not {shared} or store.table("t").count()
    free.append(shutil.disk_usage(path).free)
print(free[-1] == free[-2] > 100_000 or free)
with crescando.open(path) as store:
    store.sql("DROP TABLE t")
    store.sql("VACUUM")
print(shutil.disk_usage(path).free > 4_000_000)
"""
    assert on_volume(tmp_path, 4, code) == "True\nTrue"
