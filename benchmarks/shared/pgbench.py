"""Run a list of statements with pgbench."""

import re
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.peers.result import PeerError
from benchmarks.shared.workloads import PLACEHOLDER, Call

MAX_SCRIPTS = 128
"""The most scripts that pgbench accepts."""

STATEMENTS = 4096
"""The statements of a kind that pgbench chooses from, one for each row that supplies constants."""


def pgbench_unavailable() -> str:
    """Return why pgbench cannot run, or an empty string."""
    return "" if shutil.which("pgbench") else "pgbench is not installed; apt-get install postgresql"


def inline(call: Call) -> str:
    """Return a statement with its parameters as literals, since pgbench cannot draw strings."""
    sql, parameters = call
    if not parameters:
        return sql
    literals = ("'" + x.replace("'", "''") + "'" if isinstance(x, str) else str(x) for x in parameters)
    return "".join(part + next(literals, "") for part in PLACEHOLDER.split(sql))


def script(statements: Sequence[str]) -> str:
    """Return a script that runs one of the statements at random."""
    if len(statements) == 1:
        return f"{statements[0]};\n"
    branches = (f"\\{'elif' if i else 'if'} :n = {i}\n{sql};\n" for i, sql in enumerate(statements))
    return f"\\set n random(0, {len(statements) - 1})\n{''.join(branches)}\\endif\n"


def pgbench_rate(
    conninfo: str, calls: Sequence[Call], clients: int, total: float, protocol: str = "simple"
) -> float:
    """Run about `total` statements and return their rate, without the time to connect.

    The run is limited by count, because pgbench's time limit includes connecting.
    """
    statements, each = [inline(call) for call in calls], max(2, round(total / clients))
    command = ["pgbench", "-n", "-j2", "--random-seed=1", f"-M{protocol}", f"-c{clients}", f"-t{each}"]
    with TemporaryDirectory() as folder:
        for number in range(min(MAX_SCRIPTS, len(statements))):
            path = Path(folder, f"{number}.sql")
            path.write_text(script(statements[number::MAX_SCRIPTS]), encoding="utf-8")
            command.append(f"-f{path}")
        done = subprocess.run([*command, conninfo], capture_output=True, text=True, timeout=600, check=False)
    if done.returncode or f"actually processed: {each * clients}/" not in done.stdout:
        raise PeerError(f"pgbench did not complete its statements:\n{done.stderr[-1000:]}")
    return float(re.findall(r"(?m)^tps = ([\d.]+) \(without initial connection time\)", done.stdout)[0])
