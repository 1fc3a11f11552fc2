"""Runs the commands of the README in a shell."""

import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

README = Path(__file__).parents[2] / "README.md"
TIMEOUT_S = 600  # A hang guard, not a speed limit.


def commands(heading):
    """Return the shell blocks of a section as one script."""
    section = README.read_text(encoding="utf-8").split(f"# {heading}\n")[1].split("\n##")[0]
    return "".join(re.findall(r"```sh\n(.*?)```", section, re.DOTALL))


def run(script, folder, **variables):
    """Return the output of a script that must succeed, and end its background jobs."""
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    log = folder / "output.txt"
    with (
        log.open("w") as output,
        subprocess.Popen(
            ["bash", "-ec", script],
            cwd=folder,
            env=os.environ | variables | {"PATH": path},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        ) as shell,
    ):
        try:
            status = shell.wait(TIMEOUT_S)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
    assert status == 0, log.read_text()
    return log.read_text()
