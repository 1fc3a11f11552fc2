"""Install the optimizer rule in a session.

Janino, which Spark ships, compiles the rule, so that the connector needs no JAR file. Janino supports neither
generics nor lambdas. The classes exist only in the driver, so no task may refer to them.
"""

from __future__ import annotations

import logging
from importlib.resources import files
from typing import Any

from crescando.spark.catalog import is_spark_4_3
from crescando.spark.files import once
from crescando.spark.pushdown.planner import Planner

logger = logging.getLogger(__name__)

_CLASSES = ("Terms", "Planner", "StoreScan", "StoreTable", "ScanRule")
"""Each can use those before it."""

_RULE = "crescando.ScanRule"


def install(session: Any) -> None:
    """Add the rule to a session, once, if possible."""
    if not is_spark_4_3() or not hasattr(session, "_jsparkSession"):  # Spark Connect exposes no JVM.
        return
    from py4j.protocol import Py4JError  # type: ignore[import-untyped]
    from pyspark.java_gateway import ensure_callback_server_started

    experimental = session._jsparkSession.experimental()
    rules = experimental.extraOptimizations().toList()
    if _RULE in rules.mkString():
        return
    try:
        loader = experimental.getClass().getClassLoader()
        for name in _CLASSES:
            compiler = session._jvm.org.codehaus.janino.SimpleCompiler()
            compiler.setParentClassLoader(loader)
            compiler.cook(f"{name}.java", files(__package__).joinpath(f"{name}.java").read_text("utf-8"))
            loader = compiler.getClassLoader()
        rule = loader.loadClass(_RULE).newInstance()
        ensure_callback_server_started(session.sparkContext._gateway)  # type: ignore[no-untyped-call]
        rule.connect(Planner())
    except Py4JError as error:
        warn_once(f"use Spark 4.3, since the optimizer rule fails in Spark {session.version}: {error}")
        return
    getattr(experimental, "extraOptimizations_$eq")(getattr(rules, "$colon$colon")(rule))


def warn_once(remedy: str) -> None:
    """Report, once per application, that reads run without the rule."""
    message = (
        "crescando reads whole tables, because this session cannot push filters, columns, limits or "
        "aggregates to the store. Set the options where and columns, or %s"
    )
    once("pushdown-warning", lambda: logger.warning(message, remedy))
