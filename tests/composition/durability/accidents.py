"""Accidents that shorten the files of one storage process. Files are a mapping from path to content."""

import re
from random import Random

ACCIDENTS = ("cut", "cut_at_record", "emptied", "deleted", "flipped", "snapshot")


def folders_of(files: dict[str, bytes]) -> list[str]:
    """Return the directories of the storage processes."""
    return sorted(path.rpartition("/")[0] for path in files if path.endswith("/manifest.json"))


def without(files: dict[str, bytes], folder: str) -> dict[str, bytes]:
    return {path: data for path, data in files.items() if not path.startswith(f"{folder}/")}


def after_accident(
    files: dict[str, bytes], folder: str, accident: str, snapshots: list[dict[str, bytes]], rng: Random
) -> dict[str, bytes]:
    """Return the files after an accident in one directory; `snapshots` are earlier states of the files."""
    if accident == "snapshot":
        old = rng.choice([each for each in snapshots if folder in folders_of(each)] or [files])
        return without(files, folder) | {x: data for x, data in old.items() if x.startswith(f"{folder}/")}
    logs = sorted(path for path in files if path.startswith(f"{folder}/log-"))
    path = rng.choice((logs[0], rng.choice(logs), logs[-1]))
    if accident == "deleted":
        return {other: data for other, data in files.items() if other != path}
    data = bytearray(files[path])
    if accident == "emptied" or not data:
        data.clear()
    elif accident == "flipped":
        data[rng.randrange(len(data))] ^= 1
    elif accident == "cut":
        del data[rng.randrange(len(data)) :]
    else:
        del data[rng.choice([0, *(found.start() for found in re.finditer(b"CRLG", data))]) :]
    return files | {path: bytes(data)}
