"""What tests need from the operating system. A test that lacks it is skipped with the Debian package."""

import shutil
from importlib.util import find_spec
from pathlib import Path

import pytest

from benchmarks.peers.databases import postgres_server
from crescando.catalog.datatypes.collations import collation_named
from crescando.cluster.nodes.launch.doctor import JAVA_MIN, check_java

JDBC_DRIVER = Path("/usr/share/java/postgresql.jar")
POSTGRES_VERSIONS = Path("/usr/lib/postgresql")

PACKAGES = {
    "chromium": "chromium",
    "ip": "iproute2",
    "java": "default-jre-headless",
    "javac": "default-jdk-headless",
    "jdbc": "libpostgresql-jdbc-java",
    "pg_dump": "postgresql-client",
    "pg_dumpall": "postgresql-client",
    "pg_restore": "postgresql-client",
    "pgbench": "postgresql",
    "pgbouncer": "pgbouncer",
    "postgres": "postgresql",
    "psql": "postgresql-client",
    "sqlite3": "sqlite3",
    "sysbench": "sysbench",
    "tc": "iproute2",
}
"""The Debian package of each requirement. All are programs, except for PostgreSQL's JDBC driver."""


def needs(*names: str) -> pytest.MarkDecorator:
    """Return a marker that skips a test unless all of these requirements are installed."""
    reason = missing(*names)
    return pytest.mark.skipif(bool(reason), reason=reason)


def require(*names: str) -> None:
    """Like `needs`, from within a test or a fixture."""
    __tracebackhide__ = True  # Report the skip at the caller's line.
    if reason := missing(*names):
        pytest.skip(reason)


def require_collation(name: str) -> None:
    """Skip the test without the locale of a ``libc:`` collation or the library of an ``icu:`` one."""
    __tracebackhide__ = True
    provider, *locales = name.split(":")
    if provider == "libc" and collation_named(name) is None:
        pytest.skip(f"needs the locale {locales[-1]}: install the Debian package locales-all")
    if provider == "icu" and collation_named(name) is None:
        # The name of the library's own package changes with each release.
        pytest.skip("needs ICU: install the Debian package libicu-dev")


def missing(*names: str) -> str:
    """Return why a test with these requirements cannot run, or an empty string."""
    reasons = []
    for name in names:
        package = PACKAGES[name]
        if not _is_installed(name):
            wanted = f"Java {JAVA_MIN} or newer" if name == "java" else name
            reasons.append(f"needs {wanted}: install the Debian package {package}")
    if "postgres" in names and not find_spec("psycopg"):
        reasons.append("needs psycopg: install crescando[test]")
    return "; ".join(reasons)


def find_program(name: str) -> str | None:
    """Return the path of a program, or None if it is not installed."""
    path = shutil.which(name)
    if path is None:
        return shutil.which("/usr/sbin/pgbouncer") if name == "pgbouncer" else None
    # Debian's client package links pgbench to a wrapper, which fails without the server's package.
    if Path(path).resolve().name == "pg_wrapper" and not any(POSTGRES_VERSIONS.glob(f"*/bin/{name}")):
        return None
    return path


def _is_installed(name: str) -> bool:
    match name:
        case "java":
            return check_java().grade == "good"
        case "jdbc":
            return JDBC_DRIVER.exists()
        case "postgres":
            return not postgres_server.unavailable()
        case _:
            return find_program(name) is not None
