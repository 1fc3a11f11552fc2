"""Recovery from shortened files uses a complete replica, or refuses and names the files."""

import os
import random
import shutil

import pytest

import crescando
from crescando.cluster.embedded import Cluster
from crescando.composition.durability import journal, log, recovery
from crescando.composition.durability.recovery import Recovery
from crescando.composition.durability.row_files import RowFiles
from crescando.errors import DiskError
from crescando.roles.storage.persistence import Persistence
from tests.composition.durability.accidents import ACCIDENTS, after_accident, folders_of
from tests.composition.durability.sample import contents, stage
from tests.scale import full_only, scaled
from tests.testing.worlds.short_logs import run_short_log_seed

SEEDS = range(int(os.environ.get("CRESCANDO_DISK_SEEDS", scaled(3, 20))))


def files_in(path):
    paths = (each for each in path.rglob("*") if each.is_file() and each.name != "store.lock")
    return {str(each.relative_to(path)): each.read_bytes() for each in paths}


def put(path, files):
    shutil.rmtree(path)
    for name, data in files.items():
        (path / name).parent.mkdir(parents=True, exist_ok=True)
        (path / name).write_bytes(data)


def checkpoint(store, *nodes):
    """Checkpoint and trim only these nodes, and wait until no checkpoint is in progress."""
    processes, request = store.cluster._processes, Persistence.request_checkpoint
    chosen = [processes[me].core.persistence for me in processes.of_role("storage") if me.node in nodes]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Persistence, "request_checkpoint", lambda self: self in chosen and request(self))
        assert processes.checkpoint(120)


@pytest.fixture(autouse=True)
def closing_is_a_crash(monkeypatch):
    monkeypatch.setattr(Cluster, "checkpoint", lambda self, timeout_s: None)


def insert(store, keys):
    store.sql("CREATE TABLE IF NOT EXISTS t (k BIGINT PRIMARY KEY, n INTEGER)")
    store.table("t").insert({"k": list(keys), "n": [0] * len(keys)}).stable()


def replicas_agree(store):
    for table in store.tables():
        first = {}
        for process, key_range in store.cluster.replicas(table):
            rows = sorted(store.cluster.read_replica(process, key_range, table).rows())
            if first.setdefault(key_range, rows) != rows:
                return False
    return True


def assert_refused(path, message, **shape):
    before = files_in(path)
    with pytest.raises(DiskError, match=message):
        crescando.open(path, **shape).close()
    assert files_in(path) == before


def write_staggered(path, **shape):
    """Write 90 rows, of which only the log of s1 still has the first 60; return that log."""
    with crescando.open(path, **shape) as store:
        insert(store, range(30))
        insert(store, range(30, 60))
        checkpoint(store, "s2", "s3")
        insert(store, range(60, 90))
    return path / "generation-000001/s1.1/log-000001"


@pytest.mark.parametrize("shape", [{"replication": 3}, {"replication": 2}, {"routing": "broadcast"}], ids=str)
def test_short_log_is_replaced_by_the_other_replicas(tmp_path, caplog, shape):
    path = write_staggered(tmp_path, storages=3, **shape)
    os.truncate(path, path.stat().st_size // 3)
    with crescando.open(tmp_path, storages=3, **shape) as store:
        assert replicas_agree(store)
        assert store.table("t").count() == 90
    assert f"{path} ends " in caplog.text


def test_short_log_of_the_only_replica_is_refused(tmp_path):
    os.truncate(write_staggered(tmp_path, storages=3), 0)
    assert_refused(tmp_path, r"s1\.1/log-000001 ends .*s[23]\.1/log-000002 .*restore a backup")


def test_rewrite_is_not_replayed_without_its_rows(tmp_path):
    """No log is trimmed, but the other one would replace the table with one that lacks these rows."""
    path = tmp_path / "generation-000001/s1.1/log-000001"
    with crescando.open(tmp_path, storages=2) as store:
        insert(store, range(30))
        size = path.stat().st_size
        store.sql("ALTER TABLE t ALTER COLUMN k TYPE INTEGER")
    os.truncate(path, size)
    assert_refused(tmp_path, r"s1\.1/log-000001 ends .* a committed load")


@pytest.mark.parametrize("shape", [{"replication": 2}, {"routing": "broadcast"}], ids=str)
def test_replica_from_before_a_large_load_is_not_completed_from_logs(tmp_path, monkeypatch, caplog, shape):
    monkeypatch.setattr(journal, "LOGGED_LOAD_BYTES", 0)
    monkeypatch.setattr(journal.DiskJournal, "_trim", lambda self: iter(()))
    folder = tmp_path / "generation-000001/s1.1"
    with crescando.open(tmp_path, storages=2, **shape) as store:
        insert(store, range(30))
        before, load = files_in(folder), store.begin_load("t", job="large")
        load.commit([stage(store, load, 0, {"k": list(range(30, 60))})])
    put(folder, before)
    with crescando.open(tmp_path, storages=2, **shape) as store:
        assert replicas_agree(store)
        assert store.table("t").count() == 60
    assert "before the last rows of a committed load" in caplog.text


def test_idle_process_is_not_taken_for_a_short_one(tmp_path):
    with crescando.open(tmp_path, storages=3) as store:
        insert(store, range(30))
        checkpoint(store, "s1", "s2", "s3")
        insert(store, [30])
        checkpoint(store, "s1", "s2", "s3")
    with crescando.open(tmp_path, storages=3) as store:
        assert store.table("t").count() == 31


def test_progress_does_not_prevent_the_reuse_of_checkpoints(tmp_path, monkeypatch):
    with crescando.open(tmp_path, storages=3, replication=2) as store:
        insert(store, range(30))
        checkpoint(store, "s1", "s2", "s3")
    monkeypatch.delattr(RowFiles, "_end_file")
    with crescando.open(tmp_path, storages=3, replication=2) as store:
        assert store.table("t").count() == 30


def take_step(store, rng, step, nodes, *, moves):
    keys = range(100 * step, 100 * step + rng.choice((1, 20)))
    match rng.randrange(8):
        case 0:
            with store.write_batch() as block:
                block.table("t").update(None, "n = n + 1")
                block.table("t").delete(f"k % 7 = {step % 7}")
            block.handle.stable()
        case 1:
            load = store.begin_load("t", job=f"job{step}")
            part = stage(store, load, 0, {"k": list(keys), "n": list(keys)})
            checkpoint(store, *rng.sample(nodes, rng.randint(0, 1)))
            load.commit([part])
        case 2:
            store.sql(f"ALTER TABLE t ALTER COLUMN k TYPE {rng.choice(('INTEGER', 'BIGINT'))}")
        case 3:
            store.sql(f"CREATE TABLE copy{step} AS SELECT k, n FROM t")
        case 4 if moves:
            store.cluster.rebalance(f"storage/{rng.choice(nodes)}", at=rng.getrandbits(64)).result()
        case _:
            insert(store, keys)
    checkpoint(store, *rng.sample(nodes, rng.choice((0, 0, 1, 2))))


@pytest.mark.parametrize("seed", SEEDS)
def test_embedded_store_survives_accidents_on_all_replicas_but_one(tmp_path, monkeypatch, seed):
    rng, snapshots = random.Random(seed), []
    monkeypatch.setattr(log, "SEGMENT_BYTES", rng.choice((1500, log.SEGMENT_BYTES)))
    nodes = [f"s{n + 1}" for n in range(rng.randint(2, 4))]
    shape = {"storages": len(nodes), "replication": rng.randint(2, len(nodes)), "timeout_s": 120}
    if seed % 5 == 2:
        shape |= {"routing": "broadcast", "replication": len(nodes)}
    with crescando.open(tmp_path, **shape) as store:
        insert(store, range(30))
        for step in range(1, 9):
            snapshots.append(files_in(tmp_path))
            take_step(store, rng, step, nodes, moves="routing" not in shape)
        store.table("t").update(None, "n = n + 1").stable()
        expected = contents(store)
    intact = files_in(tmp_path)
    for accident in rng.sample(ACCIDENTS, 3):
        files = intact
        for folder in rng.sample(folders_of(intact), rng.randint(1, shape["replication"] - 1)):
            files = after_accident(files, folder, accident, snapshots, rng)
        put(tmp_path, files)
        with crescando.open(tmp_path, **shape) as store:
            assert replicas_agree(store), accident
            assert contents(store) == expected, accident


@pytest.mark.simulation
@pytest.mark.parametrize("seed", SEEDS)
def test_hosts_start_complete_or_refuse(monkeypatch, seed):
    if seed % 3 == 0:
        monkeypatch.setattr(log, "SEGMENT_BYTES", 2000)
    assert run_short_log_seed(seed).violations == []


@pytest.mark.simulation
@pytest.mark.parametrize(
    ("prefers_local", "finding"),
    [pytest.param(True, "replicas differ", marks=full_only), (False, "wrong rows")],
)
def test_planted_join_across_a_gap_is_found(monkeypatch, prefers_local, finding):
    find_gap, parts = recovery.find_gap, Recovery._parts

    def local_first(self, me, ranges):
        self._complete.sort(key=lambda replica: not replica.name.startswith(f"{me.node}."))
        return parts(self, me, ranges)

    monkeypatch.setattr(recovery, "find_gap", lambda replica, found: find_gap(replica, ()))
    if prefers_local:
        monkeypatch.setattr(Recovery, "_parts", local_first)
    assert any(finding in x for seed in range(30) for x in run_short_log_seed(seed).violations)
