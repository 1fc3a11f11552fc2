"""Files that may hold the only copy of a write are set aside and reported, never deleted."""

import shutil
from contextlib import ExitStack

import pytest

import crescando
from crescando.composition.durability.directory import DataDirectory, locked
from crescando.composition.durability.recovery import Recovery
from crescando.errors import DiskError
from crescando.spec import Durability
from tests.composition.durability import sample


@pytest.fixture(scope="module")
def crashed(tmp_path_factory):
    path = tmp_path_factory.mktemp("crashed") / "db"
    sample.write_crashed(path, storages=2)
    return path


@pytest.fixture
def db(crashed, tmp_path):
    return shutil.copytree(crashed, tmp_path / "db")


@pytest.fixture
def node(db):
    """Generation 1 of the cluster start "a"."""
    marker = db / "store.json"
    marker.write_text(marker.read_text().replace("embedded", "node").replace('"start":""', '"start":"a"'))
    return db


@pytest.fixture
def opened():
    """A function that opens a node's directory, after closing the previous one."""

    def open_next(path):
        stack.close()
        return DataDirectory(stack.enter_context(locked(path)), Durability(), "node")

    with ExitStack() as stack:
        yield open_next


def entries(path):
    return sorted(each.name for each in path.glob("[gs]e*"))


def test_ordinary_restarts_set_nothing_aside(db):
    for _ in range(2):
        crescando.open(db).close()
    assert entries(db) == ["generation-000003"]


def test_damaged_last_record_is_kept(db, caplog):
    log = min(db.rglob("log-*"))
    damaged = log.read_bytes()[:-1] + b"?"
    log.write_bytes(damaged)
    for _ in range(2):
        caplog.clear()
        crescando.open(db).close()
        (kept,) = (db / "set-aside").iterdir()
        assert kept.read_bytes() == damaged
        assert str(kept) in caplog.text


def test_outdated_marker_does_not_discard_a_checkpoint(tmp_path):
    with crescando.open(tmp_path) as store:
        store.create_table("t", like={"k": [1]}, primary_key="k").insert({"k": 1}).result()
    marker = tmp_path / "store.json"
    marker.write_text(marker.read_text().replace('"generation":1', '"generation":0'))
    with pytest.raises(DiskError, match="is older than"):
        crescando.open(tmp_path)
    assert list(tmp_path.rglob("*.rows"))


@pytest.mark.parametrize(("generation", "start"), [(1, "b"), (2, "b"), (5, "b")])
def test_joining_another_start_keeps_the_rows(node, opened, generation, start):
    opened(node).commit("store", generation, start)
    assert entries(node) == ["set-aside"]
    with crescando.open(node / "set-aside" / "generation-000001") as store:
        assert sample.contents(store) == sample.ROWS


def test_joining_the_same_start_keeps_the_generation(node, opened):
    opened(node).commit("store", 1, "a")
    assert entries(node) == ["generation-000001"]


@pytest.mark.parametrize(("winner", "left"), [("b", []), ("c", ["set-aside"])])
def test_generation_is_deleted_only_for_the_start_that_read_it(node, opened, winner, left):
    directory = opened(node)
    recovery = Recovery([directory.disk], 1)
    directory.begin(recovery)
    directory.prepare(recovery, "b")
    opened(node).commit("store", 2, winner)
    assert entries(node) == left


def test_files_of_one_node_open_with_its_key_ranges(node, opened):
    shutil.rmtree(node / "generation-000001" / "s2.1")
    opened(node).commit("store", 2, "b")
    with crescando.open(node / "set-aside" / "generation-000001") as store:
        assert set() < set(sample.contents(store)["kinds"]) < set(sample.ROWS["kinds"])


def test_generations_with_one_number_do_not_overwrite_each_other(node, opened, crashed):
    opened(node).commit("store", 1, "b")
    shutil.copytree(crashed / "generation-000001", node / "generation-000001")
    opened(node).commit("store", 1, "c")
    assert len(list(node.glob("set-aside/*/generation-000001/s1.1"))) == 2


def test_volume_mounted_while_the_node_waits_is_left_alone(node, opened, tmp_path):
    directory = opened(tmp_path / "mount")
    shutil.copytree(node, tmp_path / "mount", dirs_exist_ok=True)
    with pytest.raises(DiskError, match="mounted over"):
        directory.begin(Recovery([directory.disk], 0))
    with pytest.raises(DiskError, match="mounted over"):
        directory.commit("store", 2, "b")
    assert entries(tmp_path / "mount") == ["generation-000001"]
    assert opened(tmp_path / "mount").marker == opened(node).marker
