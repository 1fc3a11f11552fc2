"""Switches reuse off and reports it, so that a repeated statement costs as much as a new question."""

from functools import cache
from typing import Any

from benchmarks.report import progress


@cache
def announce() -> None:
    """Report once that reuse is off."""
    progress("reuse is off: every statement runs as a new question")


def without_reuse() -> dict[str, Any]:
    """Return the options for `crescando.open`."""
    announce()
    return {"reuse": False}


def no_reuse_setting(prefix: str = "") -> str:
    """Return the line for the table ``storages`` of a cluster file."""
    announce()
    return f"{prefix}reuse = false\n"


def no_reuse_flag() -> str:
    """Return the option for ``crescando-postgres``."""
    announce()
    return "--no-reuse"
