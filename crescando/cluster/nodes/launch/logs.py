"""Bound and read the log files that the launcher keeps for its nodes."""

import os
from contextlib import suppress
from pathlib import Path

BYTES_MAX = 16 << 20

KEPT_BYTES = BYTES_MAX // 4
"""The length of the tail that remains when a log exceeds `BYTES_MAX`."""

_TAIL_BYTES = 1 << 16


def truncate_logs(folder: Path) -> None:
    """Truncate oversized logs to their tails, in place. Writers must use O_APPEND."""
    for path in folder.glob("*.log"):
        with suppress(OSError):
            if path.stat().st_size > BYTES_MAX:
                _keep_tail(path)


def _keep_tail(path: Path) -> None:
    with path.open("r+b") as log:
        log.seek(-KEPT_BYTES, os.SEEK_END)
        # Skip the partial line.
        log.readline()
        tail = log.read()
        log.seek(0)
        log.truncate()
        log.write(tail)


def last_lines(path: Path, n: int) -> list[str]:
    """Return up to `n` last lines of a log; none if it is unreadable."""
    try:
        with path.open("rb") as log:
            log.seek(max(0, path.stat().st_size - _TAIL_BYTES))
            return log.read().decode(errors="replace").strip().splitlines()[-n:]
    except OSError:
        return []
