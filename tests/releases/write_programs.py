"""Generate schedules of large writes through the Python API, with sizes around the real thresholds."""

import json
import random
import subprocess
import sys
import tempfile
from pathlib import Path

from crescando.client.transactions import write_paths
from tests.releases.checkouts import TODAY, environment_of
from tests.releases.workers import PREVIOUS
from tests.releases.write_interpreter import PYTHON_FORMS, SCHEMAS, STATEMENTS

INTERPRETER = Path(__file__).with_name("write_interpreter.py")
THRESHOLDS = [*[write_paths.LARGE_ROWS] * 6, write_paths.BUFFERED_ROWS, write_paths.REQUEST_ROWS]
TRANSACTIONS = [
    None,
    {},
    {},
    {"isolation": "read committed"},
    {"isolation": "repeatable read"},
    {"locks": True},
    {"locks": True},
    {"locks": True, "isolation": "serializable"},
]


def generate(seed):
    """Return a program.

    Each transaction mostly keeps to its own *lane* of keys, which may be interleaved.
    """
    rng = random.Random(f"writes {seed}")
    threshold, n_lanes = rng.choice(THRESHOLDS), rng.choice([2, 2, 3])
    width, stride = 2 * threshold + 4, rng.choice([1, n_lanes])
    transactions = rng.choices(TRANSACTIONS, k=n_lanes)
    if rng.random() < 0.5:
        transactions = transactions[:1] * n_lanes
    scripts = []
    for number in range(n_lanes):
        script = []
        for half in range(rng.choice([1, 2])):
            form = rng.choice([*STATEMENTS, *PYTHON_FORMS])
            lane = number if rng.random() < 0.9 else rng.randrange(n_lanes)
            first = half * width // 2 * stride + lane * (width if stride == 1 else 1)
            if form.startswith("insert") or (form == "upsert" and rng.random() < 0.5):
                first += n_lanes * width
            size = rng.choice([1, threshold - 1, threshold + 1, threshold + 2, threshold + 2])
            script.append([number, form, first, first + (size - 1) * stride, stride])
        scripts.append([*script, [number, "commit"]])
    order = [number for number, script in enumerate(scripts) for _ in script]
    rng.shuffle(order)
    return {
        "schema": rng.choice(sorted(SCHEMAS)),
        "n_rows": n_lanes * width,
        "n_partitions": rng.choice([1, 1, 3]),
        "has_own_clients": rng.random() < 0.5,
        "transactions": transactions,
        "steps": [scripts[number].pop(0) for number in order],
    }


def errors_in(environment, program):
    """Return the errors of the transactions that have not committed. A wrong sum fails the run itself."""
    with tempfile.TemporaryDirectory() as folder:
        command = [sys.executable, INTERPRETER, json.dumps(program)]
        done = subprocess.run(
            command, cwd=folder, env=environment, capture_output=True, text=True, timeout=600
        )
    assert done.returncode == 0, done.stderr[-2000:]
    return [each for each in json.loads(done.stdout) if each is not None]


def regression(program, environment=None):
    """Describe the errors if the previous release commits more transactions than today's code.

    Only their number counts, since either of two conflicting transactions may be the one that fails.
    `environment` selects other code to test than today's.
    """
    errors = errors_in(environment or environment_of(TODAY), program)
    if errors and len(errors_in(environment_of(PREVIOUS), program)) < len(errors):
        return f"more transactions commit in {PREVIOUS}: {errors}"
    return None
