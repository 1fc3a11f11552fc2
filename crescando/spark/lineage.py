"""Trace each column of a Spark plan to the inputs, clocks, random values and stored tables it derives from.

The analysis errs in one direction: what it does not recognize counts as input, which a rerun must repeat.
It follows values only, so a filter on the current date does not change the origin of any column.

For example, in ``SELECT id, 'web', price * rand(), now() FROM files JOIN stored USING (id)``, the columns
have the origins ``INPUT``, none, ``SCAN | VOLATILE`` and ``VOLATILE``.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from enum import Flag, auto
from typing import Any, NamedTuple


class Origin(Flag):
    """The sources of a value. A constant has none."""

    INPUT = auto()
    """Rows from outside the store, such as those of files."""
    SCAN = auto()
    """Rows that are read from the store."""
    VOLATILE = auto()
    """The clock, a random value, or a lookup in the store, which also has the origin of its rows."""


CONSTANT = Origin(0)

_CLOCKS = frozenset(
    ["CurrentTimestamp", "Now", "LocalTimestamp", "CurrentDate", "CurrentTime", "CurrentBatchTimestamp"]
)
_RANDOM = frozenset(["Rand", "Randn", "RandStr", "Uniform", "Uuid", "Shuffle", "CallMethodViaReflection"])
_USER_FUNCTIONS = frozenset(["PythonUDF", "ScalaUDF"])
_PRINTED_ID = re.compile(r"#(\d+)L?\0")


class Traced(NamedTuple):
    """The origins of an operator's rows, and of its columns by their expression IDs."""

    rows: Origin
    ids: list[int]
    origins: list[Origin]

    def by_id(self) -> dict[int, Origin]:
        """Return the origin of each expression ID."""
        return dict(zip(self.ids, self.origins, strict=True))


class Tracer:
    """Traces analyzed plans through Py4J.

    Parameters
    ----------
    jvm : object
        Py4J's view of the driver's JVM.
    stream : Traced, optional
        The stream whose micro-batch may be a leaf of the plans, as in ``foreachBatch``.
    """

    def __init__(self, jvm: Any, stream: Traced | None = None) -> None:
        self.has_met_changes = False
        """Whether a traced plan reads a stream of the store's changes."""
        self._stream = stream
        self._definitions: dict[int, Traced] = {}
        self._bytes = jvm.scala.reflect.ClassTag.Byte()

    def trace(self, plan: Any) -> Traced:
        """Return the origins of a plan's rows and columns."""
        name, ids = plan.nodeName(), _ids_of(plan.output())
        children = list(map(self.trace, _items(plan.children())))
        if not children:
            return self._leaf(plan, name, ids)
        if name == "CTERelationDef":
            self._definitions[plan.id()] = children[0]
        if name == "WithCTE":
            return children[-1]
        rows = _union(each.rows for each in children)
        if name == "Union":
            columns = zip(*(each.origins for each in children), strict=True)
            return Traced(rows, ids, list(map(_of_branches, columns)))
        if name.endswith("MapInArrow"):
            function = plan.expressions().head()
            if self._calls(function, b"_extract_task"):
                return Traced(Origin.SCAN, ids, [Origin.SCAN] * len(ids))
            if self._calls(function, b"_lookup_task"):
                given = children[0].origins
                return Traced(rows, ids, given + [rows | Origin.VOLATILE] * (len(ids) - len(given)))
        inputs = {key: origin for each in children for key, origin in each.by_id().items()}
        if name == "Expand":
            columns = zip(*map(_items, _items(plan.projections())), strict=True)
            origins = [_union(self._origin(x, inputs, rows) for x in each) for each in columns]
            return Traced(rows, ids, origins)
        if all(each in inputs for each in ids):
            return Traced(rows, ids, [inputs[each] for each in ids])
        if name == "Project":
            # Each withColumn repeats all other columns, so only the new ones are fetched from the JVM.
            listed = plan.projectList()
            defined = [listed.apply(index) for index, each in enumerate(ids) if each not in inputs]
        else:
            defined = _items(plan.expressions())
        aliases = [each for each in defined if each.nodeName() == "Alias"]
        known = inputs | {_id_of(each): self._origin(each.child(), inputs, rows) for each in aliases}
        if name == "Project" and plan.child().nodeName() == "OneRowRelation":
            known = {key: origin or Origin.INPUT for key, origin in known.items()}  # As in a list of VALUES.
        other = _of_whole_rows(rows)  # As in mapInPandas.
        if name == "Generate":
            other = self._origin(plan.generator(), inputs, rows)
        return Traced(rows, ids, [known.get(each, other) for each in ids])

    def _leaf(self, plan: Any, name: str, ids: list[int]) -> Traced:
        if name == "CTERelationRef" and (definition := self._definitions.get(plan.cteId())):
            return definition._replace(ids=ids)
        if name == "LogicalRDD" and self._stream is not None and ids == self._stream.ids:
            return self._stream
        if name == "StreamingRelationV2" and plan.table().name().lower() == "crescando":
            self.has_met_changes = True
        is_stored = name == "DataSourceV2Relation" and plan.table().name().lower() == "crescando"
        origin = Origin.SCAN if is_stored else Origin.INPUT
        return Traced(origin, ids, [origin] * len(ids))

    def _origin(self, expression: Any, inputs: Mapping[int, Origin], rows: Origin) -> Origin:
        """Return the origin of an expression, in an operator whose rows have the origin `rows`."""
        name = expression.nodeName()
        if name == "AttributeReference":
            return inputs.get(_id_of(expression), Origin.INPUT)
        if name == "Literal":
            return CONSTANT
        if name in ("ScalarSubquery", "ListQuery", "Exists"):
            subquery = self.trace(expression.plan())
            origin = subquery.rows if name == "Exists" else _union(subquery.origins)
            return rows | Origin.VOLATILE if Origin.SCAN in origin else origin
        origin = _union(self._origin(each, inputs, rows) for each in _items(expression.children()))
        if name in _CLOCKS or name in _RANDOM:
            return origin | Origin.VOLATILE
        if name in _USER_FUNCTIONS and not expression.udfDeterministic():
            return origin | Origin.VOLATILE
        if name == "PythonUDF" and self._calls(expression, b"_udf_task"):
            return rows | Origin.VOLATILE
        if name in ("AggregateExpression", "WindowExpression") and origin == CONSTANT:
            return _of_whole_rows(rows)  # As in count(*).
        return origin

    def _calls(self, udf: Any, task: bytes) -> bool:
        """Return whether a pickled Python function is one of the connector's; registration can rename it."""
        pickled = bytes(udf.func().command().toArray(self._bytes))
        return b"crescando.spark." in pickled and task in pickled


def _of_whole_rows(rows: Origin) -> Origin:
    """Return the origin of a value that names no column. It derives from the store only if all rows do."""
    return Origin.SCAN if rows == Origin.SCAN else Origin.INPUT


def _of_branches(origins: Sequence[Origin]) -> Origin:
    """Return the origin of a union's column. It may vary only if it does in every branch."""
    return _union(origins) if all(each & ~Origin.INPUT for each in origins) else Origin.INPUT


def _items(sequence: Any) -> list[Any]:
    return [sequence.apply(index) for index in range(sequence.size())]


def _ids_of(attributes: Any) -> list[int]:
    """Return the expression IDs of a sequence of attributes, with one call if their names allow it."""
    printed = _PRINTED_ID.findall(attributes.mkString("", "\0", "\0"))
    if len(printed) == attributes.size():
        return list(map(int, printed))
    return list(map(_id_of, _items(attributes)))


def _id_of(named: Any) -> int:
    return int(named.exprId().id())


def _union(origins: Iterable[Origin]) -> Origin:
    union = CONSTANT
    for each in origins:
        union |= each
    return union
