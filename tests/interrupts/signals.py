"""Send real SIGINTs at random moments of each kind of write.

usage: python -m tests.interrupts.signals [--count 5000] [--seed 0]
"""

import argparse
import os
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from random import Random

import crescando
from tests.interrupts.writes import KINDS, Writer

# A thread could send a signal only while the main thread has released the interpreter lock.
SENDER = """
import os, signal, sys, time
for line in sys.stdin:
    time.sleep(float(line))
    os.kill(int(sys.argv[1]), signal.SIGINT)
"""


def interrupt_at_random(writer, n_interrupts, random):
    """Repeat a write until that many signals have arrived within it."""
    is_armed = has_arrived = False
    duration_s = 0.01

    def on_signal(_number, _frame):
        nonlocal has_arrived
        has_arrived = True
        if is_armed:
            raise KeyboardInterrupt

    def run(write):
        nonlocal is_armed, has_arrived, duration_s
        has_arrived, start_s = False, time.monotonic()
        print(random.uniform(0, 1.1 * duration_s), file=sender.stdin, flush=True)
        try:
            is_armed = True
            write()
            duration_s = time.monotonic() - start_s
        finally:
            is_armed = False
            while not has_arrived:
                time.sleep(0.0005)

    writer.attempt(lambda write: write())
    previous = signal.signal(signal.SIGINT, on_signal)
    try:
        command = [sys.executable, "-S", "-c", SENDER, str(os.getpid())]
        with subprocess.Popen(command, stdin=subprocess.PIPE, text=True) as sender:
            for _ in range(200 * n_interrupts):
                n_interrupts -= writer.attempt(run)
                if not n_interrupts:
                    return
    finally:
        signal.signal(signal.SIGINT, previous)
    raise AssertionError("too few signals arrived during the write")


def opened(stack, folder, layout):
    if layout == "replicated":
        return stack.enter_context(crescando.open(storages=3, replication=2))
    store = stack.enter_context(crescando.open(folder / "data"))
    if layout == "remote":
        store.serve()
        return stack.enter_context(crescando.connect(folder / "data"))
    return store


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--count", type=int, default=5000)
    parser.add_argument("--seed", type=int, default=0)
    arguments = parser.parse_args()
    cases = [(name, layout) for name in KINDS for layout in ("durable", "replicated", "remote")]
    random, n_each = Random(arguments.seed), -(-arguments.count // len(cases))
    for name, layout in cases:
        print(name, layout, flush=True)
        with ExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            interrupt_at_random(Writer(opened(stack, folder, layout), folder, name), n_each, random)
    print(f"{n_each * len(cases)} interrupted writes: none applied twice or in part, and none blocked")


if __name__ == "__main__":
    main()
