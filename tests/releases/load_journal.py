"""The record of a client's operations: one line of JSON for each, written when it ends."""

import json
import sys
import threading
import time
import traceback
from typing import NamedTuple


class Operation(NamedTuple):
    """One call of a client. `started` is in seconds since the epoch, and `error` is empty after a success."""

    kind: str
    number: int
    started: float
    wait_s: float
    error: str = ""

    @property
    def ended(self):
        return self.started + self.wait_s


class Journal:
    def __init__(self, path):
        self._path = path
        self._lock = threading.Lock()

    def attempt(self, kind, number, function, *arguments):
        """Call a function, record the outcome, and return whether it succeeded."""
        started, error = time.time(), ""
        try:
            function(*arguments)
        except Exception as failure:  # noqa: BLE001 - every kind of failure is a result
            error = f"{type(failure).__name__}: {failure}"
            print(time.strftime("%H:%M:%S"), traceback.format_exc(), file=sys.stderr)
        operation = Operation(kind, number, started, time.time() - started, error)
        with self._lock, open(self._path, "a") as file:
            print(json.dumps(operation), file=file)
        return not error

    def read(self):
        """Return the operations that have ended, while the client may still be writing."""
        with open(self._path, "a+") as file:
            file.seek(0)
            return [Operation(*json.loads(line)) for line in file if line.endswith("\n")]


def until_input_ends():
    """Return an event that is set when standard input closes, as it also does if the test dies."""
    ended = threading.Event()

    def wait():
        sys.stdin.read()
        ended.set()

    threading.Thread(target=wait, daemon=True).start()
    return ended
