"""Recommended Spark session settings, applied by `configure` and checked by ``crescando doctor spark``."""

from __future__ import annotations

import os
from contextlib import nullcontext
from typing import TYPE_CHECKING

from crescando.errors import SpecError
from crescando.spark.environment import publish
from crescando.spark.interpreter import check_interpreters, drivers_python
from crescando.spark.pushdown.scan_rule import install

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

SETTINGS = {
    "spark.sql.execution.pyspark.udf.hideTraceback.enabled": "true",
    "spark.python.worker.reuse": "true",
    "spark.ui.showConsoleProgress": "false",
    "spark.log.level": "ERROR",
}
"""Put the cause on an error's first line, let workers keep connections, and silence the console."""


def configure(builder: SparkSession.Builder, *, pushdown: bool | None = None) -> SparkSession.Builder:
    """Apply the recommended settings to a Spark session builder.

    In the session, ``format("crescando")`` follows changes to ``CRESCANDO_URL`` and ``CRESCANDO_TLS``.
    Without Spark Connect, it also pushes filters, columns, limits and aggregates to the store. Both apply
    as well if ``getOrCreate`` returns an existing session.

    The workers of a new local application run in this process's Python, unless ``PYSPARK_PYTHON`` names
    another. If Spark's Python cannot import crescando, ``getOrCreate`` logs a warning with the cause.

    Parameters
    ----------
    builder : SparkSession.Builder
        The builder to configure.
    pushdown : bool, optional
        Whether to add pushdown to the session. It depends on Spark's internals, so by default it is added
        only in tested versions.

    Returns
    -------
    SparkSession.Builder
        The same builder. Settings applied afterwards take precedence.

    Raises
    ------
    SpecError
        If no supported Java version is found, unless the builder names a Spark Connect server.

    Examples
    --------
    >>> from pyspark.sql import SparkSession  # doctest: +SKIP
    >>> spark = crescando.spark.configure(SparkSession.builder).getOrCreate()  # doctest: +SKIP
    """
    # Imported here because it loads the server modules, which workers do not need.
    from crescando.cluster.nodes.launch.doctor import check_java

    remote = builder._options.get("spark.remote", os.environ.get("SPARK_REMOTE", ""))
    is_remote = str(remote).startswith("sc://")
    if not is_remote and (found := check_java()).grade != "good":
        raise SpecError(f"Spark needs Java: {found.text}; {found.fix}")
    for name, value in SETTINGS.items():
        # A Spark Connect client can change only the settings of its own session.
        if not is_remote or name.startswith("spark.sql."):
            builder = builder.config(name, value)
    create = builder.getOrCreate

    def get_or_create() -> SparkSession:
        with nullcontext() if is_remote else drivers_python(builder._options):
            session = create()
        if hasattr(session, "_jsparkSession"):
            check_interpreters(session.sparkContext)
        publish()
        install(session, pushdown)
        return session

    # These steps need the running application, and Spark has no hook for its start.
    builder.getOrCreate = get_or_create  # type: ignore[method-assign]
    return builder
