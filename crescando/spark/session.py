"""Recommended Spark session settings, applied by `configure` and checked by ``crescando doctor spark``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from crescando.errors import SpecError
from crescando.spark.environment import publish

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

SETTINGS = {
    "spark.sql.execution.pyspark.udf.hideTraceback.enabled": "true",
    "spark.python.worker.reuse": "true",
    "spark.ui.showConsoleProgress": "false",
    "spark.log.level": "ERROR",
}
"""Errors say in their first line what is wrong; workers keep their
connections; nothing is printed but what a program prints itself."""


def configure(builder: SparkSession.Builder) -> SparkSession.Builder:
    """Apply the recommended settings to a Spark session builder.

    In the session, ``format("crescando")`` follows changes to ``CRESCANDO_URL`` and ``CRESCANDO_TLS``.

    Parameters
    ----------
    builder : SparkSession.Builder
        The builder to configure.

    Returns
    -------
    SparkSession.Builder
        The same builder. Settings applied afterwards take precedence.

    Raises
    ------
    SpecError
        If no supported Java version is found.

    Examples
    --------
    >>> from pyspark.sql import SparkSession  # doctest: +SKIP
    >>> spark = crescando.spark.configure(SparkSession.builder).getOrCreate()  # doctest: +SKIP
    """
    # Whole clusters come with it, and workers, who import this package, need none of them.
    from crescando.nodes.doctor import java

    found = java()
    if found.grade != "good":
        raise SpecError(f"Spark needs Java: {found.text}; {found.mend}")
    for name, value in SETTINGS.items():
        builder = builder.config(name, value)
    create = builder.getOrCreate

    def get_or_create() -> SparkSession:
        session = create()
        publish()
        return session

    # Publishing needs the running application, and Spark has no hook for its start.
    builder.getOrCreate = get_or_create  # type: ignore[method-assign]
    return builder
