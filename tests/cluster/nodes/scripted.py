"""A stand-in for a node, which records its starts and stops, and exits once with the status in NAME.exit."""

import json
import signal
import sys
import time
from pathlib import Path

NAME = sys.argv[2]


def record(event):
    with Path("events").open("a") as events:
        events.write(f"{NAME} {event}\n")


def stop(*_):
    time.sleep(0.2 * NAME.startswith("s"))  # A storage node drains.
    record("stopped")
    sys.exit()


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, stop)
    record(" ".join(["started", *sys.argv[5:]]))
    print(json.dumps({"waiting": "recovery needs s9"}), flush=True)
    if (script := Path(f"{NAME}.exit")).exists():
        status = int(script.read_text())
        script.unlink()
        print(json.dumps({"failed": "as scripted"}), flush=True)
        sys.exit(status)
    print(json.dumps({"ready": NAME}), flush=True)
    sys.stdin.read()
