"""Checks the size of a request before it is sent, and raises `StatementError` if it is too large.

The receiver would reject an oversized request, and the client would resend it forever. Only variable-length
values are counted.
"""

from collections.abc import Iterable, Sequence
from typing import Any

from crescando.compute.statement.shape import Column, Row
from crescando.errors import StatementError
from crescando.roles.protocol.requests import Request

_NUMBER_BYTES = 9
"""The maximum encoded size of a number in an IN list."""

_COUNT_MAX, _LENGTH_MAX = 1024, 1024
"""Parameters per request, and length of each. A request within both limits is never too large."""


def are_short(parameters: Sequence[object]) -> bool:
    """Return whether the parameters are certainly small enough, so that `checked_size` can be skipped."""
    if len(parameters) > _COUNT_MAX:
        return False
    for value in parameters:
        kind = type(value)
        if (kind is str or kind is bytes or kind is tuple) and len(value) > _LENGTH_MAX:  # type: ignore[arg-type]
            return False
        if kind is tuple and bytes_of(value) > _LENGTH_MAX:
            return False
    return True


def are_all_short(columns: Sequence[Sequence[object]]) -> bool:
    """Like `are_short`, for a batch whose parameters are given as columns."""
    if len(columns) > _COUNT_MAX:
        return False
    for column in columns:
        kinds = set(map(type, column))
        if tuple in kinds and not all(are_short((value,)) for value in column):
            return False
        if not kinds.isdisjoint((str, bytes)):
            strings: Iterable[Any] = column
            if len(kinds) > 1:
                strings = [value for value in column if isinstance(value, (str, bytes))]
            if max(map(len, strings)) > _LENGTH_MAX:
                return False
    return True


def bytes_of(parameter: object) -> int:
    """Estimate the encoded size of a parameter; a single number counts as 0."""
    if type(parameter) is int:
        return 0
    if isinstance(parameter, Column):
        n_valid = 0 if parameter.valid is None else parameter.valid.nbytes
        return parameter.values.nbytes + n_valid + parameter.strings.n_bytes
    if isinstance(parameter, str):
        return len(parameter) if parameter.isascii() else len(parameter.encode(errors="surrogatepass"))
    if isinstance(parameter, bytes):
        return len(parameter)
    if isinstance(parameter, tuple):
        return _NUMBER_BYTES * len(parameter) + _bytes_of_items(parameter)
    return 0


def _bytes_of_items(items: tuple[Any, ...]) -> int:
    # Long lists have one type, and need no call per item.
    kinds = set(map(type, items))
    if kinds <= {int, float, bool, type(None)}:
        return 0
    return bytes_of("".join(items)) if kinds == {str} else bytes_of_all(items)


def bytes_of_all(parameters: Iterable[object]) -> int:
    """Estimate the total encoded size of parameters."""
    return sum(map(bytes_of, parameters))


def size_of(request: Request) -> int:
    """Estimate the encoded size of the parameters of all writes of a request."""
    return bytes_of_parameters([request.parameters, *[step.parameters for step in request.steps]])


def bytes_of_parameters(statements: Iterable[Sequence[object]]) -> int:
    """Estimate the encoded size of the parameters of some statements. A `Row` is not converted to columns."""
    lists = [each.values if type(each) is Row else each for each in statements]
    return bytes_of_all([value for values in lists for value in values if type(value) is not int])


def checked_size(request: Request, bytes_max: int) -> Request:
    """Return the request, or raise `StatementError` if its parameters exceed `bytes_max`."""
    if (n_bytes := size_of(request)) > bytes_max:
        if request.steps and request.is_atomic and request.shape.columns:
            what, fix = "the rows", "write fewer at a time, or use begin_load()"
        elif request.steps:
            what, fix = (
                "the write batch",
                "write fewer rows per write batch, or split large values across rows",
            )
        elif request.shape.columns:
            what, fix = "one row", "split large values across rows"
        else:
            what, fix = "the statement's values", "split long lists and strings across several statements"
        raise StatementError(
            f"{what} would be {n_bytes / 2**20:,.0f} MiB, above the limit of {bytes_max >> 20} MiB; "
            f"nothing was sent: {fix}",
            sqlstate="54000",
        )
    return request
