"""Run ``crescando-postgres``, and count the interpreter's calls in all threads but the idle main one.

The count covers Python functions, resumed generators and built-in functions. It is kept in a mapped file in
the working directory, so reading it causes no calls.
"""

import mmap
import sys
import threading
from pathlib import Path

COUNTER_FILE = "calls"


def _count_in_new_threads() -> None:
    Path(COUNTER_FILE).write_bytes(bytes(8))
    with Path(COUNTER_FILE).open("r+b") as file:
        counter = memoryview(mmap.mmap(file.fileno(), 0)).cast("Q")

    def count(_frame: object, event: str, _argument: object) -> None:
        if event in ("call", "c_call"):
            counter[0] += 1

    threading.setprofile(count)


if __name__ == "__main__":
    _count_in_new_threads()

    from crescando_postgres.__main__ import main

    sys.exit(main(sys.argv[1:]))
