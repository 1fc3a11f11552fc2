"""Generate programs that read large results beside writes, under memory limits and across handovers.

No threshold is lowered: the tables lie on both sides of a page's 65,536 rows and 8 MiB.
"""

import json
import random
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

from tests.releases.checkouts import TODAY, environment_of
from tests.releases.interpreter import QUERIES, WRITES
from tests.releases.workers import PREVIOUS

INTERPRETER = Path(__file__).with_name("interpreter.py")
SIZES = [(30_000, 400), (65_000, 0), (66_000, 50), (150_000, 0), (150_000, 100), (450_000, 0), (450_000, 100)]
CURSORS = ["cursor", "cursor", "cursor", "cursor in a transaction", "committed cursor"]
PAGE_WRITES = ["archive the page", "backfill the page"]


def generate(seed):
    rng = random.Random(f"release {seed}")
    n_rows, width = rng.choice(SIZES)
    place = rng.choice(["embedded", "embedded", "embedded", "shared", "shared", "served", "partitions"])
    limit = rng.choice(["none", "process", "half", "full"] if place == "embedded" else ["none", "process"])
    table_mib = ((n_rows + 30_000) * (max(width, 8) + 24) >> 20) + 4
    steps = [["open"], *[["fill"]] * (limit == "full")]
    n_readers = rng.choice([1, 1, 2])
    # Streams do not outlive a served store.
    readers = CURSORS if place == "served" else [*CURSORS, "stream", "arrow"]
    steps += [["declare", rng.choice(readers), rng.choice(sorted(QUERIES))] for _ in range(n_readers)]
    events = []
    for name in rng.sample([*WRITES, *PAGE_WRITES * 3], rng.randint(1, 4)):
        fetch = ["fetch", rng.randrange(n_readers), 1]
        events += [["write", name], fetch] * (rng.choice([2, 12]) if name in PAGE_WRITES else 1)
        if name in ("drop", "add a column"):
            break
    if place == "shared":
        events.insert(
            rng.choice([0, rng.randrange(len(events))]), ["end_holder", rng.choice(["kill", "close"])]
        )
    if place == "served":
        events = [*events[: rng.choice([0, 2])], ["end_holder", rng.choice(["kill", "close"])]]
    if rng.random() < 0.15:
        events.insert(rng.randrange(len(events)), ["pause", 2.5])
    return {
        "place": place,
        "n_rows": n_rows,
        "width": width,
        "process_mib": rng.choice([600, 1000]) if limit == "process" else 0,
        "storage_mib": 2 * table_mib if limit in ("half", "full") else 0,
        "is_full": limit == "full",
        "steps": [*steps, *events, *(["finish", each] for each in range(n_readers))],
    }


class Outcome(NamedTuple):
    """The number of steps that succeeded, and the error of the next one."""

    n_steps: int
    error: str


def run(program, environment):
    if program["process_mib"]:
        environment = environment | {"CRESCANDO_MEMORY": f"{program['process_mib']}MB"}
    with tempfile.TemporaryDirectory() as folder:
        command = [sys.executable, INTERPRETER, json.dumps(program), folder]
        done = subprocess.run(
            command, cwd=folder, env=environment, capture_output=True, text=True, timeout=600
        )
    lines = done.stdout.splitlines()
    n_steps = lines.count("ok")
    if n_steps == len(program["steps"]):
        return Outcome(n_steps, "")
    return Outcome(n_steps, lines[-1] if len(lines) > n_steps else done.stderr[-500:] or "no output")


def regression(program, environment=None):
    """Describe a step that succeeds in the previous release but not today, or return None.

    `environment` selects other code to test than today's.
    """
    outcome = run(program, environment or environment_of(TODAY))
    if outcome.error.startswith("WrongRowsError"):
        return outcome.error
    # A program that succeeds needs no oracle.
    if outcome.error and run(program, environment_of(PREVIOUS)).n_steps > outcome.n_steps:
        return f"{program['steps'][outcome.n_steps]} succeeds in {PREVIOUS}, but raises {outcome.error}"
    return None
