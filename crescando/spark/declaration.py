"""Declare all tables and views of a store in Spark's catalog."""

from __future__ import annotations

import logging
import re
from pathlib import Path
from typing import TYPE_CHECKING

from crescando.spark import versions
from crescando.spark.connections import connected
from crescando.spark.options import CLIENT, connection_options
from crescando.spark.pushdown.scan_rule import install

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

logger = logging.getLogger(__name__)


def declare_tables(
    spark: SparkSession,
    *,
    database: str | None = None,
    url: str | None = None,
    tls: Path | str | None = None,
    client: str = CLIENT,
    timeout_s: float | None = None,
) -> dict[str, str]:
    """Declare every table and view of a store in Spark's catalog, so that ``spark.sql`` can use them.

    Call it again after a schema change: it replaces earlier declarations, but keeps those of dropped tables.
    If a table of another format or a view has the name, it logs a warning and skips that table.
    Like `configure`, it adds pushdown to the session, since a statement needs that to read one snapshot.

    Parameters
    ----------
    spark : SparkSession
        The session whose catalog receives the declarations.
    database : str, optional
        Spark's database for the store's default schema; the current one by default. Another schema gets the
        database ``<schema>``, or ``<database>_<schema>`` if this is set. Missing databases are created.
    url, tls, client, timeout_s
        As for `load`.

    Returns
    -------
    dict of str to str
        Spark's name for each declared name of the store. It is in lower case, with an underscore for each
        character that is not an ASCII letter or digit.
    """
    versions.require(versions.SOURCE_SINCE, "declare_tables", "crescando.spark.extract")
    given = {"url": url, "tls": tls, "client": client, "timeout_s": timeout_s}
    target, timeout_s = connection_options(given)
    with connected(target, timeout_s) as store:
        names = {*store.tables(timeout_s=timeout_s), *store.views(timeout_s=timeout_s)}
        tables = [each for name, each in sorted(store.schemas().items()) if name in names]
    install(spark)
    options = {"url": target.url, "tls": target.tls}
    options |= {name: str(value) for name, value in given.items() if value is not None}
    declared: dict[str, str] = {}
    for table in tables:
        parts = filter(None, (database, table.namespace.prefix.rstrip(".")))
        owner = _plain("_".join(parts) or spark.catalog.currentDatabase())
        local = _plain(table.local_name)
        name, quoted = f"{owner}.{local}", f"`{owner}`.`{local}`"
        spark.sql(f"CREATE DATABASE IF NOT EXISTS `{owner}`")
        if name in declared.values() or _is_foreign(spark, owner, local):
            logger.warning(
                "table %r is not declared, because %s is taken; use CREATE TABLE", table.name, name
            )
            continue
        spark.sql(f"DROP TABLE IF EXISTS {quoted}")
        _declare(spark, quoted, options | {"table": table.name})
        declared[table.name] = name
    return declared


def _declare(spark: SparkSession, quoted: str, options: dict[str, str]) -> None:
    # Under Spark Connect, catalog.createTable would collect the new table's rows.
    listed = ", ".join(f"`{name}` = :{name}" for name in options)
    spark.sql(f"CREATE TABLE {quoted} USING crescando OPTIONS ({listed})", args=options)


def _plain(name: str) -> str:
    """Return a name that Spark's catalog accepts."""
    return re.sub(r"[^a-z0-9]", "_", name.lower())


def _is_foreign(spark: SparkSession, database: str, name: str) -> bool:
    """Return whether a name belongs to anything but a declaration. Dropping that could delete data."""
    found = spark.sql(f"SHOW TABLE EXTENDED IN `{database}` LIKE '{name}'").collect()
    details = [row.information.lower() for row in found if not row.isTemporary]
    return any(re.findall(r"(?m)^provider: (.*)", each) != ["crescando"] for each in details)
