"""Copy the condition of an analyzed Spark plan from the JVM, with its constant parts evaluated."""

import struct
from decimal import Decimal
from typing import Any, NamedTuple

from crescando.schema import DataType
from crescando.spark import versions
from crescando.spark.predicates.sessions import jvm, rejections
from crescando.spark.pushdown.translation import shared_type

_COMPARISONS = (
    "EqualTo",
    "EqualNullSafe",
    "LessThan",
    "LessThanOrEqual",
    "GreaterThan",
    "GreaterThanOrEqual",
)


class Node(NamedTuple):
    """An expression of Spark's optimizer, Catalyst.

    Attributes
    ----------
    op : str
        The name of its class.
    spark_type : str
        Spark's name for its type.
    value : object
        That of a ``Literal``. As in Spark, dates, timestamps and intervals are integers.
    java : object
        The expression itself.
    """

    op: str
    args: tuple[Node, ...]
    spark_type: str
    value: Any
    java: Any

    @property
    def type(self) -> DataType | None:
        """The store's type whose values compare alike, if there is one."""
        return shared_type(self.spark_type)


class Condition(NamedTuple):
    """The condition of a ``Filter``. If it `uses_clock`, the present time has become a constant."""

    root: Node
    uses_clock: bool


class UnsupportedError(Exception):
    """The store has no equivalent of an expression, which the argument describes."""


def condition_of(plan: Any) -> Condition:
    """Copy a plan's condition. Raise `RejectedError` if a constant fails, or `UnsupportedError`."""
    if plan.nodeName() != "Filter":
        raise UnsupportedError("a condition that is more than a filter")
    rules = jvm().org.apache.spark.sql.catalyst.optimizer
    with rejections():
        plain = rules.ReplaceExpressions.apply(plan)
        timed = rules.ComputeCurrentTime.apply(plain)
        return Condition(_copied(timed.condition(), {}), not timed.fastEquals(plain))


def is_written_cast(cast: Node) -> bool:
    """Return whether the user has written a cast, and not Spark's analyzer."""
    tag = jvm().org.apache.spark.sql.catalyst.expressions.Cast.USER_SPECIFIED_CAST()
    return bool(cast.java.getTagValue(tag).isDefined())


def _copied(java: Any, common: dict[str, Node]) -> Node:
    """Copy an expression. `common` has the subexpressions that an enclosing ``With`` defines."""
    op = java.nodeName()
    if op == "CommonExpressionRef":
        return common[java.id().toString()]
    if op == "With":
        defined = {each.id().toString(): _copied(each.child(), common) for each in _items(java.defs())}
        return _copied(java.child(), common | defined)
    spark_type = java.dataType().json().strip('"')
    if op == "Literal" or java.foldable():
        value = java.eval(None)
        # Outside ANSI mode, a misspelt constant would silently select no row.
        if value is None and op == "Cast" and java.child().eval(None) is not None:
            raise UnsupportedError(f"{java.child().sql()}, which is not a valid {spark_type}")
        return Node("Literal", (), spark_type, _python_value(value, shared_type(spark_type)), java)
    operands = _chain(java, op) if op in ("And", "Or") else _items(java.children())
    args = tuple(_copied(each, common) for each in operands)
    if op in _COMPARISONS and versions.installed() >= versions.UNWRAPPED_TIMES_SINCE:
        args = _unwrapped(*args) if args[1].op == "Literal" else _unwrapped(*args[::-1])[::-1]
    return Node(op, args, spark_type, None, java)


def _unwrapped(cast: Node, constant: Node) -> tuple[Node, Node]:
    """Move a cast between the two timestamp types to a compared constant, if Spark's optimizer does.

    That changes the result for a local time that the zone skips or repeats.
    """
    if cast.op != "Cast" or constant.op != "Literal" or constant.value is None:
        return cast, constant
    (operand,) = cast.args
    if {cast.type, operand.type} != {DataType.TIMESTAMP, DataType.TIMESTAMP_NTZ}:
        return cast, constant
    make = jvm().org.apache.spark.sql.catalyst.expressions.Cast
    zone, mode = cast.java.timeZoneId(), cast.java.evalMode()
    moved = make(constant.java, operand.java.dataType(), zone, mode)
    if make(moved, cast.java.dataType(), zone, mode).eval(None) != constant.value:
        return cast, constant
    return operand, Node("Literal", (), operand.spark_type, moved.eval(None), moved)


def _chain(java: Any, op: str) -> list[Any]:
    """Return the operands of nested ANDs or ORs, since Python and the store limit the depth."""
    operands, pending = [], [java]
    while pending:
        if (each := pending.pop()).nodeName() == op:
            pending += [each.right(), each.left()]
        else:
            operands.append(each)
    return operands


def _items(sequence: Any) -> list[Any]:
    return [sequence.apply(index) for index in range(sequence.size())]


def _python_value(value: Any, kind: DataType | None) -> Any:
    if value is None or kind is None:
        return value
    if kind is DataType.STRING:
        try:
            return bytes(value.getBytes()).decode()
        except UnicodeError:
            raise UnsupportedError("a string that is not valid UTF-8") from None
    if kind is DataType.FLOAT32:  # Py4J sends only the digits that identify a float.
        return struct.unpack("f", struct.pack("f", value))[0]
    return Decimal(value.toString()) if kind.precision else value
