"""The ``--exec`` command: ``hosts_restart.py FOLDER [COMMAND...]``, where COMMAND runs ``crescando``.

It stops the host of that folder with the release that started it, and starts it with COMMAND. Without one,
the host stays down. A host that is not running is only started. The script imports nothing but the standard
library, so that it belongs to neither release.
"""

import json
import subprocess
import sys
import time
from pathlib import Path

EVENTS = "events.jsonl"
"""In a host's folder: when it was stopped and started."""

HISTORY = "history.log"
"""In a host's folder: the output of its earlier launchers. Those of 0.8.0 delete their logs."""

LAUNCHER_LOG = ".crescando/crescando/launcher.log"
STARTED_BY = "started-by.json"


def record(folder, event):
    with (folder / EVENTS).open("a") as events:
        print(json.dumps({"time": time.time(), "event": event}), file=events)
    with (folder / HISTORY).open("a") as history:
        print(f"--- {time.strftime('%H:%M:%S')} {event}", file=history)


def save_log(folder):
    if (folder / LAUNCHER_LOG).exists():
        with (folder / HISTORY).open("ab") as history:
            history.write((folder / LAUNCHER_LOG).read_bytes())
        (folder / LAUNCHER_LOG).write_bytes(b"")


def stop(folder):
    """Stop a host if it is running, and return an exit status."""
    if not (folder / STARTED_BY).exists():
        return 0
    command = json.loads((folder / STARTED_BY).read_text())
    save_log(folder)
    record(folder, "stopping")
    status = _run(folder, [*command, "down"])
    (folder / STARTED_BY).unlink()
    record(folder, "stopped")
    return status


def start(folder, command, *options):
    """Start a host, and return an exit status."""
    (folder / STARTED_BY).write_text(json.dumps(command))
    record(folder, "starting")
    status = _run(folder, [*command, "up", "-d", *options])
    if status:
        (folder / STARTED_BY).unlink()
    record(folder, f"failed to start with status {status}" if status else "started")
    return status


def _run(folder, command):
    with (folder / HISTORY).open("a") as history:
        return subprocess.call(command, cwd=folder, stdout=history, stderr=history)


if __name__ == "__main__":
    host_folder, crescando = Path(sys.argv[1]), sys.argv[2:]
    exit_status = stop(host_folder)
    if crescando and not exit_status:
        exit_status = start(host_folder, crescando)
    sys.exit(exit_status)
