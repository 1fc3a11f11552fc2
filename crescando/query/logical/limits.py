"""The errors for plans that are too deep or too wide."""

from __future__ import annotations

from collections.abc import Sequence

from crescando.errors import SqlError
from crescando.query.logical.plan import Location, Output
from crescando.schema import COLUMNS_MAX


def too_deep(location: Location) -> SqlError:
    """Return the error for a query that exhausts the stack."""
    return location.error("the query is nested too deeply; simplify it", "54001")


def check_width(outputs: Sequence[Output]) -> None:
    """Refuse more than `COLUMNS_MAX` outputs."""
    if len(outputs) > COLUMNS_MAX:
        raise outputs[COLUMNS_MAX].location.error(
            f"a query can return at most {COLUMNS_MAX} columns", "54011"
        )
