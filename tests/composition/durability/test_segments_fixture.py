"""Stored segments keep their meaning in every encoding. Run this module with a path to write the fixture."""

import datetime as dt
import shutil
import sys
from pathlib import Path

import pytest

import crescando
from crescando.composition.durability.local_disk import LocalSource
from crescando.composition.durability.manifest import read_manifest
from tests.composition.durability import sample

FIXTURE = Path(__file__).parent / "stores" / "format-8-segments"


def row(key):
    return {
        "k": key,
        "wide": key << 40,
        "three": key * 1_000 if key % 5 else None,
        "price": key / 4,
        "at": dt.datetime(2026, 1, 1) + dt.timedelta(minutes=key),
        "code": f"é{key}",
        "note": "x" * 300 * (key % 2),
    }


def history(store):
    table = store.create_table("t", like=[row(1)], primary_key="k")
    for keys in (range(600), range(600, 700)):
        table.insert(list(map(row, keys))).result()
        store.cluster.checkpoint()
    table.update("k = 1", "code = 'é5'").result()
    table.delete("k = 0").result()
    load = store.begin_load("t", job="job")
    first = sample.stage(store, load, 0, list(map(row, range(700, 750))))
    store.cluster.checkpoint()
    load.commit([first, sample.stage(store, load, 1, list(map(row, range(750, 800))))])


def test_fixture_has_every_encoding():
    (rows,) = read_manifest(LocalSource(FIXTURE / "scan"), "generation-000001/s1.1").tables
    encodings = {column.encoding for segment in rows.layout.segments for column in segment.columns}
    assert encodings == {"plain", "frame", "sequential", "runs"}


@pytest.mark.parametrize("shape", [{}, {"storages": 3}, {"engine": "kv"}], ids=str)
@pytest.mark.parametrize("writer", ["scan", "kv"])
def test_fixture_opens(tmp_path, writer, shape):
    shutil.copytree(FIXTURE / writer, tmp_path / "db")
    for _ in range(2):
        with crescando.open(tmp_path / "db", **shape) as store:
            rows = store.table("t").select(order_by="k").dicts()
            assert rows == [row(1) | {"code": "é5"}, *map(row, range(2, 800))]


if __name__ == "__main__":
    for engine in ("scan", "kv"):
        sample.write_crashed(Path(sys.argv[1], engine), history, engine=engine)
