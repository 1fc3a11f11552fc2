"""Keep files that recovery did not use and that may hold the only copy of a write.

`directory` moves unread generations, and copies torn log segments, to ``set-aside/``. Nothing deletes them.
"""

from collections.abc import Iterator
from itertools import count

import msgspec

from crescando.composition.durability.disk import Disk, ReadableDisk
from crescando.composition.durability.format import MARKER, Marker
from crescando.composition.durability.recovery import generation_path

SET_ASIDE = "set-aside"
"""The name of their directory, and the kind of a store in it."""

HINT = "check them for missing writes, then delete them; see 'Files that were set aside' in the manual"


def set_aside_generation(disk: Disk, marker: Marker, generation: int) -> None:
    """Move a generation into a directory that opens as an embedded store; `marker` is that of its store."""
    root = generation_path(generation)
    # An interrupted call leaves a directory with only a marker, which is reused.
    folder = next(path for path in _paths(root) if set(disk.names(path)) <= {MARKER})
    moved = Marker(marker.format, marker.store, generation, SET_ASIDE)
    disk.write(f"{folder}/{MARKER}", msgspec.json.encode(moved))
    disk.move(root, f"{folder}/{root}")


def set_aside_segment(disk: Disk, segment: str) -> None:
    """Keep a copy of a log segment whose last record is invalid."""
    data, taken = disk.read(segment), {f"{SET_ASIDE}/{name}" for name in disk.names(SET_ASIDE)}
    paths = _paths(segment.replace("/", "-"))
    disk.write(next(path for path in paths if path not in taken or disk.read(path) == data), data)


def set_aside_paths(source: ReadableDisk) -> tuple[str, ...]:
    """Return the full path of everything that was set aside in a data directory."""
    return tuple(source.describe(f"{SET_ASIDE}/{name}") for name in source.names(SET_ASIDE))


def describe_set_aside(paths: tuple[str, ...]) -> str:
    """Return the message that reports some results of `set_aside_paths`."""
    return f"files that may hold the only copy of a write were set aside: {', '.join(paths)}"


def _paths(name: str) -> Iterator[str]:
    yield f"{SET_ASIDE}/{name}"
    for number in count(2):
        yield f"{SET_ASIDE}/{name}.{number}"
