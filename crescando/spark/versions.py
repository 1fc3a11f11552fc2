"""The versions of Spark that each feature needs. ``make test-spark-versions`` tests them all."""

from typing import NamedTuple

from crescando.errors import SpecError


class Version(NamedTuple):
    """A minor version of Spark."""

    major: int
    minor: int

    def __str__(self) -> str:
        return f"{self.major}.{self.minor}"


FUNCTIONS_SINCE = Version(3, 5)

SOURCE_SINCE = Version(4, 1)
"""For the data source with its pushdown, and for Arrow UDFs."""

UNWRAPPED_TIMES_SINCE = Version(4, 0)
"""The optimizer compares a timestamp with a constant of the other timestamp type in its own type."""

DOUBLED_QUOTES_SINCE = Version(4, 1)
"""Earlier versions read ``'it''s'`` as two strings, and concatenate them."""

STREAM_READS_SINCE = Version(4, 2)
"""Earlier versions do not pass the checkpointed offset to a source."""

SCAN_OPTIONS_SINCE = Version(4, 3)
"""Earlier versions resolve all of a statement's scans of a table with the first one's options.

They also leave internal column metadata in a frame's schema.
"""

NEWEST_TESTED = Version(4, 3)


def installed() -> Version:
    """Return the version of PySpark."""
    from pyspark import __version__

    major, minor, *_ = __version__.split(".")
    return Version(int(major), int(minor))


def require(version: Version, feature: str, alternative: str) -> None:
    """Raise `SpecError` if Spark is too old for a feature."""
    if installed() < version:
        raise SpecError(
            f"{feature} needs Spark {version} or newer, but this is {installed()}: upgrade pyspark, or use "
            f"{alternative}"
        )
