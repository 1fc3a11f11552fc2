"""Keeps stores out of the fork server of `multiprocessing`, Python's default start method on Linux.

That server imports the main module once, and forks each worker from the result. A store that the module
opens would be unusable in the workers, and the idle server would keep its directory. Such a server is
therefore replaced by one that imports nothing, so that each worker opens its own store, as under ``spawn``.
"""

import inspect
import os
import sys
from typing import Any


def leave_fork_server() -> None:
    """Restart this process without its imports if it is a fork server. Otherwise do nothing."""
    if (variables := _variables_of_server()) is None:
        return
    key_reader, key_writer = os.pipe()
    os.write(key_writer, variables["authkey"])
    os.set_inheritable(key_reader, True)
    arguments = f"{variables['listener_fd']}, {variables['alive_r']}, [], authkey_r={key_reader}"
    program = f"from multiprocessing.forkserver import main; main({arguments})"
    options = sys.orig_argv[1 : sys.orig_argv.index("-c")]
    os.execv(sys.executable, [sys.executable, *options, "-c", program])


def _variables_of_server() -> dict[str, Any] | None:
    """Return the variables of the server's main function, for lack of a public way to learn its settings."""
    if (module := sys.modules.get("multiprocessing.forkserver")) is None:
        return None
    frame = inspect.currentframe()
    while frame is not None:
        if frame.f_code is module.main.__code__:
            # A worker has this frame too, from after the server's first fork.
            return None if "pid" in frame.f_locals else dict(frame.f_locals)
        frame = frame.f_back
    return None
