"""Sample partitioners, and a way to install them for one test."""

import zlib
from contextlib import contextmanager

import pytest

from crescando import registry
from crescando.compute.statement.partitioner import CheckedPartitioner, load_partitioner


class Stripes:
    """Deals runs of `width` integers to eight positions in turn, so key order is not preserved."""

    def __init__(self, width=10):
        self.width = width

    def positions(self, column):
        return [(key // self.width % 8) << 61 for key in column.tolist()]

    def ranges(self, low, high):
        if low is None or high is None:
            return [(0, 2**64 - 1)]
        stripes = range(low // self.width, high // self.width + 1)[:8]
        return [((each % 8) << 61,) * 2 for each in stripes]


class Checksum:
    """Takes keys of any class."""

    def positions(self, column):
        return [zlib.crc32(str(key).encode()) << 32 for key in column]


class Newer(Stripes):
    version = 2


class Edited(Stripes):
    def positions(self, column):
        return super().positions(column + 30)


def disable_checks(monkeypatch):
    """Let a changed partitioner go unnoticed."""
    monkeypatch.setattr(CheckedPartitioner, "require_positions", lambda *_: None)


def defined(position, version=1):
    """Define and select a class as a notebook's cell does, under the same name each time."""

    def positions(self, column):
        return [position(key) % 8 << 61 for key in column.tolist()]

    slots = type("Slots", (), {"positions": positions, "version": version, "__module__": "notebook"})
    registry.select("partitioner", slots)
    return slots


def distribution(folder, name, factory="Stripes"):
    """Write the metadata of a distribution that provides one partitioner."""
    info = folder / f"{name}-1.dist-info"
    info.mkdir(parents=True, exist_ok=True)
    (info / "METADATA").write_text(f"Name: {name}\nVersion: 1\n")
    (info / "entry_points.txt").write_text(f"[crescando.partitioner]\n{name} = {__name__}:{factory}\n")
    return folder


@contextmanager
def installed(folder, name, factory="Stripes"):
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.syspath_prepend(distribution(folder, name, factory))
            registry.refresh()
            yield
    finally:
        registry.refresh()
        load_partitioner.cache_clear()
