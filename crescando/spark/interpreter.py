"""Choose and check the Python in which Spark runs its workers and looks for data sources.

By default, Spark runs the ``python3`` on the ``PATH``. That lacks crescando if the driver's virtual
environment is not activated, as under cron.
"""

import logging
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Any

logger = logging.getLogger(__name__)

VARIABLE = "PYSPARK_PYTHON"

PROBE_TIMEOUT_S = 30.0
"""Timeout for an interpreter to import crescando and pyarrow."""

FIX = f"export {VARIABLE}={sys.executable}, or activate that virtual environment"

_SETTING = "spark.pyspark.python"
_SUBMITTED_MASTER = re.compile(r"""(?:--master[ =]|spark\.master=)["'\s]*([^\s"']+)""")


@contextmanager
def drivers_python(options: Mapping[str, Any]) -> Iterator[None]:
    """Let a local application that starts in the block use this interpreter, unless the user chose one.

    `options` are those of the session's builder.
    """
    settings = default_settings() | dict(options)
    submitted = os.environ.get("PYSPARK_SUBMIT_ARGS", "")
    masters = [
        options.get("spark.master"),
        *_SUBMITTED_MASTER.findall(submitted),
        settings.get("spark.master"),
    ]
    master = next(filter(None, masters), None) or _running_master() or os.environ.get("MASTER", "local")
    is_chosen = os.environ.get(VARIABLE) or _SETTING in settings or _SETTING in submitted
    if is_chosen or not str(master).startswith("local"):
        yield
        return
    os.environ[VARIABLE] = sys.executable
    try:
        yield
    finally:
        del os.environ[VARIABLE]  # A later application may have another master.


def _running_master() -> str | None:
    """Return the master of the JVM with which ``spark-submit`` has started this program, if it has."""
    from pyspark import SparkConf, SparkContext

    if "PYSPARK_GATEWAY_PORT" not in os.environ:
        return None
    SparkContext._ensure_initialized()
    return SparkConf().get("spark.master")


def check_interpreters(context: Any) -> None:
    """Log a warning if an interpreter that a running application starts on this host cannot work."""
    java = context._jvm.java.lang.System
    interpreters = {java.getenv("PYSPARK_DRIVER_PYTHON") or java.getenv(VARIABLE) or "python3"}
    if context.master.startswith("local"):
        interpreters.add(context.pythonExec)
    for each in interpreters:
        _check_once(each)


@cache
def _check_once(named: str) -> None:
    path = shutil.which(named)
    # The interpreters of different virtual environments are links to one file.
    if path and Path(path).parent == Path(sys.executable).parent and Path(path).samefile(sys.executable):
        return
    if fault := fault_of(named):
        logger.warning(
            "%s, so Spark's tasks will fail, and it will not find the data source: before Spark starts, %s",
            fault,
            FIX,
        )


def fault_of(named: str, timeout_s: float = PROBE_TIMEOUT_S) -> str | None:
    """Return why an interpreter cannot run the connector's tasks for this driver, if it cannot."""
    path = shutil.which(named)
    if path is None:
        return f"worker interpreter {named} was not found"
    probe = "import sys, crescando, pyarrow; print(*sys.version_info[:2], sep='.')"
    try:
        result = subprocess.run(
            [path, "-c", probe], capture_output=True, text=True, timeout=timeout_s, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        return f"could not run worker interpreter {path}: {error}"
    if result.returncode:
        reason = (result.stderr.strip().splitlines() or ["no error output"])[-1]
        return f"worker interpreter {path} cannot import crescando and pyarrow: {reason}"
    found, wanted = result.stdout.strip(), f"{sys.version_info[0]}.{sys.version_info[1]}"
    return (
        None
        if found == wanted
        else f"worker interpreter {path} is Python {found}, but the driver uses {wanted}"
    )


def defaults_file() -> Path | None:
    """Return the ``spark-defaults.conf`` that Spark would read, if there is one."""
    folder = os.environ.get("SPARK_CONF_DIR") or (
        str(Path(os.environ["SPARK_HOME"], "conf")) if os.environ.get("SPARK_HOME") else ""
    )
    path = Path(folder, "spark-defaults.conf") if folder else None
    return path if path is not None and path.is_file() else None


def default_settings() -> dict[str, str]:
    """Return the settings of the `defaults_file`."""
    path = defaults_file()
    lines = [] if path is None else path.read_text(encoding="utf-8", errors="replace").splitlines()
    pairs = [re.split(r"\s*=\s*|\s+", line.strip(), maxsplit=1) for line in lines]
    return {pair[0]: pair[1] for pair in pairs if len(pair) == 2 and not pair[0].startswith("#")}
