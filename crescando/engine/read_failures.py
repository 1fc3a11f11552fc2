"""The error of a read that has failed on a stored row."""

from crescando.compute.functions.plugins import has_call
from crescando.compute.statement.row_errors import read_failed
from crescando.compute.statement.shape import Shape
from crescando.engine.validate import terms_of
from crescando.errors import ReadFailedError


def failed_at(shape: Shape, cause: str, key: tuple[object, ...]) -> ReadFailedError:
    """Return the error for the smallest failing key that the scans have reached."""
    # A plug-in's failure ends a scan early, so a row with a smaller key may fail too, for any cause.
    label = "key" if has_call(terms_of(shape)) else "smallest key"
    return read_failed(cause, f" ({label} {key!r})")
