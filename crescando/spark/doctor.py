"""``crescando doctor spark``: check this host's Java, packages, interpreters and Spark settings.

The checks change nothing and start no Spark session. They read package metadata and run the workers'
interpreter.
"""

import importlib.metadata
import os
import pkgutil
import re
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

from crescando.cluster.nodes.launch.doctor import CheckResult, check_java
from crescando.levels import VERSION
from crescando.spark.interpreter import (
    FIX,
    PROBE_TIMEOUT_S,
    VARIABLE,
    default_settings,
    defaults_file,
    fault_of,
)
from crescando.spark.session import SETTINGS
from crescando.spark.versions import FUNCTIONS_SINCE, NEWEST_TESTED, SOURCE_SINCE

REQUIRED = {"pyarrow": ((18,), None), "pandas": ((2, 2), (3,))}
"""Each package's minimum version and exclusive upper bound."""

_INSTALL_HINT = "install the spark extra: pip install '.[spark]' in a checkout"


def examine_spark() -> tuple[CheckResult, ...]:
    """Run all checks and return their findings."""
    python = ".".join(map(str, sys.version_info[:3]))
    return (
        CheckResult("versions", "good", f"crescando {VERSION}, Python {python}"),
        *_java(),
        *_pyspark(),
        *_packages(),
        *_source(),
        *_interpreters(),
        *_settings(),
    )


def _java() -> Iterator[CheckResult]:
    found = check_java()
    # The cluster doctor only warns about Java, but Spark cannot run without it.
    yield found if found.grade == "good" else CheckResult("Java", "fault", found.text, found.fix)


def _version(package: str) -> tuple[int, ...] | None:
    try:
        text = importlib.metadata.version(package)
    except importlib.metadata.PackageNotFoundError:
        return None
    return tuple(int(part) for part in re.findall(r"\d+", text)[:2])


def _format_version(version: tuple[int, ...]) -> str:
    return ".".join(map(str, version))


def _pyspark() -> Iterator[CheckResult]:
    version = _version("pyspark")
    if version is None:
        yield CheckResult("pyspark", "fault", "pyspark is not installed", _INSTALL_HINT)
        return
    installed = importlib.metadata.version("pyspark")
    if version < FUNCTIONS_SINCE:
        yield CheckResult(
            "pyspark",
            "fault",
            f"pyspark {installed} is older than {_format_version(FUNCTIONS_SINCE)}, "
            "the oldest supported version",
            _INSTALL_HINT,
        )
    elif version < SOURCE_SINCE:
        yield CheckResult(
            "pyspark",
            "warning",
            f"pyspark {installed} does not support format('crescando'), "
            f"which requires {_format_version(SOURCE_SINCE)}",
            "use crescando.spark.load, extract, lookup and update_from, or " + _INSTALL_HINT,
        )
    elif version[:2] > NEWEST_TESTED:
        yield CheckResult(
            "pyspark",
            "warning",
            f"pyspark {installed} is newer than the tested versions, so pushdown is off",
            f"pass pushdown=True to configure, or install the spark extra with pyspark {NEWEST_TESTED}",
        )
    else:
        yield CheckResult("pyspark", "good", f"pyspark {installed}")
    home = os.environ.get("SPARK_HOME")
    if home and not Path(home, "jars").is_dir():
        yield CheckResult(
            "pyspark",
            "fault",
            f"SPARK_HOME is {home}, which is not a Spark installation",
            "unset SPARK_HOME to use the Spark bundled with pyspark",
        )


def _packages() -> Iterator[CheckResult]:
    for package, (least, below) in REQUIRED.items():
        version = _version(package)
        if version is None:
            yield CheckResult(package, "fault", f"{package} is not installed", _INSTALL_HINT)
            continue
        installed = importlib.metadata.version(package)
        if version < least:
            yield CheckResult(
                package,
                "fault",
                f"{package} {installed} is older than {_format_version(least)}",
                _INSTALL_HINT,
            )
        elif below is not None and version >= below:
            yield CheckResult(
                package,
                "fault",
                f"{package} {installed}: Spark supports only versions below {_format_version(below)}",
                _INSTALL_HINT,
            )
        else:
            yield CheckResult(package, "good", f"{package} {installed}")


def _source() -> Iterator[CheckResult]:
    # Spark discovers data sources by listing modules on the path, which misses those behind an import hook.
    if not any(module.name == "pyspark_crescando" for module in pkgutil.iter_modules()):
        yield CheckResult(
            "format",
            "fault",
            "package pyspark_crescando was not found, so format('crescando') is unavailable",
            "reinstall crescando on the driver and on every executor host",
        )
    else:
        yield CheckResult("format", "good", "format('crescando') is registered automatically")


def _interpreters() -> Iterator[CheckResult]:
    for variable in ("PYSPARK_PYTHON", "PYSPARK_DRIVER_PYTHON"):
        path = os.environ.get(variable)
        if path and os.path.isabs(path) and not Path(path).exists():
            yield CheckResult(
                "interpreter", "fault", f"{variable} is {path}, which does not exist", f"unset {variable}"
            )
            return
    yield _workers_python()


def _workers_python() -> CheckResult:
    """Check that the workers' interpreter can import crescando and has the driver's Python version."""
    named = os.environ.get(VARIABLE) or "python3"
    if fault := fault_of(named, PROBE_TIMEOUT_S):
        return CheckResult("interpreter", "fault", fault, FIX)
    version = f"{sys.version_info[0]}.{sys.version_info[1]}"
    return CheckResult("interpreter", "good", f"worker interpreter {shutil.which(named)} is Python {version}")


def _settings() -> Iterator[CheckResult]:
    path, configured = defaults_file(), default_settings()
    for name, wanted in SETTINGS.items():
        found = configured.get(name)
        if found is not None and found != wanted:
            yield CheckResult(
                "settings",
                "warning",
                f"{path} sets {name} to {found}; the recommended value is {wanted}",
                "crescando.spark.configure(builder) sets it for a session",
            )
    where = "no spark-defaults.conf found" if path is None else f"using {path}"
    yield CheckResult(
        "settings", "good", f"{where}; crescando.spark.configure(builder) sets {', '.join(sorted(SETTINGS))}"
    )
