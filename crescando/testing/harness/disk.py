"""A simulated disk that loses unsynchronized writes, tears them and fails."""

import random
from collections.abc import Callable, Iterator, Sequence

from crescando.errors import DiskError


class SimulatedDisk:
    """Implements `composition.durability.disk.Disk` in memory.

    `interrupt` is called wherever power could fail; it may inspect the disk or raise `DiskError`.
    """

    def __init__(self, interrupt: Callable[[], None] = lambda: None) -> None:
        self.interrupt = interrupt
        self.durable: dict[str, bytes] = {}
        self._unsynced: dict[str, bytes] = {}

    def after_power_failure(self, rng: random.Random) -> dict[str, bytes]:
        """Return files that a power failure at this moment could leave."""
        files = dict(self.durable)
        for path, data in self._unsynced.items():
            kept = rng.choice((0, len(data), rng.randint(0, len(data))))
            lost = len(data) - kept
            files[path] += data[:kept] + rng.choice((b"", bytes(lost), rng.randbytes(lost)))
        return files

    def describe(self, path: str) -> str:
        return path

    def names(self, path: str) -> list[str]:
        prefix = f"{path}/" if path else ""
        return sorted(
            {name[len(prefix) :].partition("/")[0] for name in self.durable if name.startswith(prefix)}
        )

    def read(self, path: str, offset: int = 0, size: int = -1) -> bytes:
        if path not in self.durable:
            raise DiskError(path, "does not exist")
        data = self.durable[path] + self._unsynced.get(path, b"")
        return data[offset : None if size < 0 else offset + size]

    def write(self, path: str, data: bytes | memoryview) -> None:
        self.interrupt()
        self.durable[path] = bytes(data)
        self._unsynced.pop(path, None)

    def append(self, path: str, data: bytes | bytearray, *, sync: bool) -> None:
        self._unsynced[path] = self._unsynced.get(path, b"") + data
        self.interrupt()
        if sync:
            self.durable[path] += self._unsynced.pop(path)

    def link(self, source: str, target: str, names: Sequence[str]) -> None:
        for name in names:
            self.write(f"{target}/{name}", self.read(f"{source}/{name}"))

    def require_room(self, path: str, n_bytes: int) -> None:
        return None

    def offload(self, steps: Iterator[None]) -> None:
        return None

    def move(self, source: str, target: str) -> None:
        self.interrupt()
        for files in (self.durable, self._unsynced):
            for name in [name for name in files if name.startswith(f"{source}/")]:
                files[target + name[len(source) :]] = files.pop(name)

    def remove(self, path: str) -> None:
        for name in [name for name in self.durable if f"{name}/".startswith(f"{path}/")]:
            self.interrupt()
            del self.durable[name]
            self._unsynced.pop(name, None)
