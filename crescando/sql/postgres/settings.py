"""The values of settings that embedded sessions and the server have in common."""

import re
from importlib import import_module

SERVER_VERSION, SERVER_VERSION_NUMBER = "15.0", "150000"

UNITS_MS = {"d": 86_400_000, "h": 3_600_000, "min": 60_000, "s": 1000, "ms": 1, "us": 0.001}
DURATION = re.compile(
    r"\s*\+?((?:[0-9]{1,12}(?:\.[0-9]{0,12})?|\.[0-9]{1,12})(?:[eE][-+]?[0-9]{1,2})?)\s*(d|h|min|s|ms|us)?\s*"
)


def version_string(number: str = SERVER_VERSION) -> str:
    """Return the value of ``version()``."""
    return f"PostgreSQL {number} (crescando {import_module('crescando').__version__})"


def milliseconds(value: str) -> int | None:
    """Parse a duration, whose default unit is the millisecond; return None if it is invalid."""
    found = DURATION.fullmatch(value)
    n = round(float(found[1]) * UNITS_MS[found[2] or "ms"]) if found else None
    return None if n is None or n >= 1 << 31 else n


def format_duration(n_ms: int) -> str:
    """Return a duration as SHOW reports it, in the largest unit that divides it."""
    return next(f"{n_ms // x:.0f}{unit}" for unit, x in UNITS_MS.items() if not n_ms % x) if n_ms else "0"
