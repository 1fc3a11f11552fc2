"""What a Spark session can report about a predicate."""

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cached_property
from typing import Any

from crescando.schema import TableSchema
from crescando.spark.predicates.zones import SETTING
from crescando.spark.types import spark_schema


class RejectedError(Exception):
    """Spark cannot parse or resolve a predicate, or fails on one of its constants."""


class ClassicSession:
    """A session in this process's JVM, which `find` returns once it is needed.

    `zone` replaces its present zone, for a frame that is older.
    """

    def __init__(self, find: Callable[[], Any], zone: str = "") -> None:
        self._find, self._zone = find, zone

    @cached_property
    def _java(self) -> Any:
        return self._find()

    @property
    def zone(self) -> str:
        return self._zone or self._setting(SETTING)

    @property
    def is_ansi(self) -> bool:
        return bool(self._java.sessionState().conf().ansiEnabled())

    @property
    def quotes_names(self) -> bool:
        """Whether double quotes enclose a name, as in the store."""
        return bool(self._java.sessionState().conf().doubleQuotedIdentifiers())

    def _setting(self, name: str) -> str:
        return str(self._java.conf().get(name))

    def in_zone(self, zone: str) -> ClassicSession:
        return ClassicSession(self._find, zone)

    def filter(self, written: str, table: TableSchema) -> Any:
        """Return the analyzed plan of ``frame.where`` for a frame of the table, or raise `RejectedError`."""
        session, java = self._java, jvm()
        if self.zone != self._setting(SETTING):
            session = session.cloneSession()
            session.conf().set(SETTING, self.zone)
        schema = java.org.apache.spark.sql.types.DataType.fromJson(spark_schema(table).json())
        frame = session.createDataFrame(java.java.util.ArrayList(), schema)
        with rejections():
            return frame.where(written).queryExecution().analyzed()


class RemoteSession:
    """A session under Spark Connect, which reveals no plans."""

    def __init__(self, session: Any) -> None:
        self._session = session

    @property
    def zone(self) -> str:
        return str(self._session.conf.get(SETTING))

    def accepts(self, written: str, table: TableSchema) -> bool:
        """Return whether Spark resolves a predicate on a frame of the table."""
        try:
            with rejections():
                return bool(self._session.createDataFrame([], spark_schema(table)).where(written).columns)
        except RejectedError:
            return False


Session = ClassicSession | RemoteSession


def session_of(spark: Any) -> Session:
    """Wrap a ``SparkSession``."""
    if hasattr(spark, "_jsparkSession"):
        return ClassicSession(lambda: spark._jsparkSession)
    return RemoteSession(spark)


def jvm() -> Any:
    """Return Py4J's view of the driver's JVM."""
    from pyspark import SparkContext

    return SparkContext._jvm


@contextmanager
def rejections() -> Iterator[None]:
    """Turn Spark's objections to a predicate into `RejectedError`, and keep PySpark from logging them."""
    from pyspark import errors

    objections = (
        errors.AnalysisException,
        errors.ParseException,
        errors.IllegalArgumentException,
        errors.NumberFormatException,
        errors.DateTimeException,
        errors.ArithmeticException,
        errors.SparkRuntimeException,
        errors.SparkUpgradeException,
        errors.UnsupportedOperationException,
    )
    try:
        with _silenced("SQLQueryContextLogger"):
            yield
    except objections as error:
        raise RejectedError(str(error).strip().splitlines()[0]) from None


@contextmanager
def _silenced(name: str) -> Iterator[None]:
    try:
        from pyspark.logger import PySparkLogger
    except ImportError:  # Spark 3.5 logs no errors.
        yield
        return

    def is_logged(_: logging.LogRecord) -> bool:
        return False

    logger = PySparkLogger.getLogger(name)
    logger.addFilter(is_logged)
    try:
        yield
    finally:
        logger.removeFilter(is_logged)
