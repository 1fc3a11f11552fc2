"""Install the optimizer rule in a session.

Janino, which Spark ships, compiles the rule, so that the connector needs no JAR file. Janino supports neither
generics nor lambdas. The classes exist only in the driver, so no task may refer to them.
"""

import logging
from functools import cache, wraps
from importlib.resources import files
from typing import Any

from crescando.spark import versions
from crescando.spark.connect import advise_on_large_scans
from crescando.spark.files import once
from crescando.spark.pushdown.planner import Planner
from crescando.spark.reruns import VaryingInputs

logger = logging.getLogger(__name__)

_CLASSES = (
    "Terms",
    "Internals",
    "Plans",
    "Planner",
    "StoreScan",
    "StoreTable",
    "Frames",
    "Scans",
    "SequentialExec",
    "Limits",
    "Draws",
    "RelationMap",
    "ViewTable",
    "Caches",
    "Refresh",
    "Views",
    "Overwrites",
    "Writes",
    "ChangeStreams",
    "AnalyzerRules",
    "ScanStrategy",
    "RefreshStrategy",
    "ScanRule",
)
"""Each can use those before it."""

_RULE = "crescando.ScanRule"

_WARNING = "pushdown-warning"

_CHOICE = "spark.crescando.pushdown"
"""The setting in which a session remembers the argument of `configure`."""


def install(session: Any, is_wanted: bool | None = None) -> None:
    """Add the rule to a session, once, if possible. By default, only a tested version gets it."""
    if is_wanted:
        versions.require(versions.SOURCE_SINCE, "pushdown", "the arguments where and columns of extract")
    if versions.installed() < versions.SOURCE_SINCE:
        return
    if not hasattr(session, "_jsparkSession"):  # Spark Connect exposes no JVM.
        advise_on_large_scans(session)
        once(_WARNING, lambda: None)  # Otherwise a local server would repeat the advice.
        return
    if is_wanted is not None:
        session.conf.set(_CHOICE, is_wanted)
    choice = session.conf.get(_CHOICE, None)
    if choice == "false":
        return
    if choice is None and versions.installed() > versions.NEWEST_TESTED:
        warn_once(f"pass pushdown=True to configure, although Spark {versions.installed()} is untested")
        return
    from py4j.protocol import Py4JError  # type: ignore[import-untyped]
    from pyspark.java_gateway import ensure_callback_server_started

    if _RULE in session._jsparkSession.experimental().extraOptimizations().mkString():
        return
    try:
        gateway = session.sparkContext._gateway
        rule = _class_loader(gateway).loadClass(_RULE).newInstance()
        ensure_callback_server_started(gateway)  # type: ignore[no-untyped-call]
        rule.install(
            session._jsparkSession,
            Planner(),
            VaryingInputs(),
            versions.installed() < versions.SCAN_OPTIONS_SINCE,
        )
    except Py4JError as error:
        cause = " ".join(str(error).splitlines()[:2])
        warn_once(f"use Apache's build of Spark; the optimizer rule does not load in this one ({cause})")
        return
    _keep_insert_options(gateway)
    _protect_other_tables(gateway)


@cache
def _keep_insert_options(gateway: Any) -> None:
    """Wrap ``DataFrameWriter.insertInto``, whose options Spark discards before any rule sees the write."""
    from pyspark.sql import DataFrameWriter

    original = DataFrameWriter.insertInto
    caller = _class_loader(gateway).loadClass("crescando.Writes$InsertInto").newInstance()

    @wraps(original)
    def insert_into(writer: Any, *arguments: Any, **named: Any) -> None:
        if writer._spark.sparkContext._gateway is not gateway:
            return original(writer, *arguments, **named)
        caller.enter(writer._jwrite)
        try:
            return original(writer, *arguments, **named)
        finally:
            caller.leave()

    DataFrameWriter.insertInto = insert_into  # type: ignore[method-assign,assignment]


@cache
def _protect_other_tables(gateway: Any) -> None:
    """Wrap ``DataFrameWriter.saveAsTable``, which drops a table of another format before it fails."""
    from pyspark.sql import DataFrameWriter

    original = DataFrameWriter.saveAsTable
    checker = _class_loader(gateway).loadClass("crescando.Overwrites$SaveAsTable").newInstance()

    @wraps(original)
    def save_as_table(
        writer: Any, name: str, format: str | None = None, mode: str | None = None, *others: Any, **named: Any
    ) -> None:
        if writer._spark.sparkContext._gateway is gateway:
            writer.mode(mode)
            if format is not None:
                writer.format(format)
            checker.check(writer._spark._jsparkSession, writer._jwrite, name)
        original(writer, name, format, mode, *others, **named)

    DataFrameWriter.saveAsTable = save_as_table  # type: ignore[method-assign,assignment]


@cache
def _class_loader(gateway: Any) -> Any:
    """Compile the classes once for each JVM. Py4J would confuse two classes with one name."""
    loader = gateway.jvm.org.apache.spark.util.Utils.getSparkClassLoader()
    for name in _CLASSES:
        compiler = gateway.jvm.org.codehaus.janino.SimpleCompiler()
        compiler.setParentClassLoader(loader)
        compiler.cook(f"{name}.java", files(__package__).joinpath(f"{name}.java").read_text("utf-8"))
        loader = compiler.getClassLoader()
    return loader


def warn_once(remedy: str) -> None:
    """Report, once per application, that reads run without the rule."""
    message = (
        "crescando reads whole tables, because this session cannot push filters, columns, limits or "
        "aggregates to the store. Each table has its own snapshot, and Spark may ignore the options of a "
        "catalog table's scan. Pass the options where and columns to load(), or %s"
    )
    once(_WARNING, lambda: logger.warning(message, remedy))
