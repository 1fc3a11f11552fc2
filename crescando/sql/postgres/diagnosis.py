"""Finds the columns and types that an error concerns, by binding the failed statement again.

Input functions do not know where a value goes, and a storage process reports only a cause. Tracing after the
failure keeps the bookkeeping out of statements that succeed.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from crescando.compute.functions.registry import NAMES
from crescando.errors import PostgresError, ReadFailedError, RowsRejectedError, TypeMismatchError
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.postgres.oids import type_name
from crescando.sql.postgres.reader import PostgresParser
from crescando.sql.postgres.statement_binder import StatementBinder
from crescando.sql.postgres.statements import bind_data_statement
from crescando.sql.postgres.system import SystemCatalog
from crescando.sql.postgres.types import UNKNOWN, Type, type_of
from crescando.sql.postgres.values import Value, rendered
from crescando.sql.tree import BINARY, Node

LISTED_MAX = 5
"""The operations in a report, and the columns of each."""

_TEMPORAL = ("date", "time", "timestamp", "timestamptz", "interval")
_OVERFLOWS = ("22003", "22008")
_DIVISION = (*_OVERFLOWS, "22012")
_ARITHMETIC = dict.fromkeys(("+", "-", "*", "abs", "sum", "avg"), _OVERFLOWS) | dict.fromkeys(
    ("/", "%", "mod", "div"), _DIVISION
)


class _Operation(NamedTuple):
    """Something that can fail on a row. `sqlstates` is None if its errors are unknown."""

    description: str
    sqlstates: tuple[str, ...] | None
    column: str = ""


def concerns_value(sqlstate: str) -> bool:
    """Return whether an invalid value can be the reason for an error."""
    return sqlstate.startswith("22") or sqlstate == "0A000"


class Diagnosis(StatementBinder):
    """The assignments and fallible operations of a query or write. Other statements have none."""

    def __init__(
        self,
        text: str,
        schemas: Mapping[str, TableSchema],
        oids: Sequence[int],
        system: SystemCatalog | None = None,
    ) -> None:
        self._operations: list[_Operation] = []
        self._targets: list[tuple[ColumnDef, Node]] = []
        self._types: dict[Node, Type] = {}
        self._read: list[str] = []
        self._placeholders: list[int] = []
        self._parameters_in: dict[Node, list[int]] = {}
        self._destinations: dict[int, ColumnDef] = {}
        self._seen: set[Node] = set()
        self._tables: dict[str, str] = {}
        """The table of each assigned column; empty if the writes in WITH leave that open."""
        with suppress(PostgresError, RecursionError):
            reader = PostgresParser(text)
            body = reader.data_statement()
            super().__init__(text, schemas, oids, reader.n_parameters, system)
            bind_data_statement(self, body)

    def explain_literal(self, error: PostgresError) -> None:
        """Name the column for which a literal was rejected, if any."""
        seen = set[Node]()
        for column, tree in self._targets:
            for slot in (each for each in _unseen(tree, seen) if each.key == "slot"):
                try:
                    rendered(slot)
                except PostgresError as found:
                    if found.message == error.message and found.position in (0, error.position):
                        self._locate(error, "value", column)
                        return

    def explain_parameter(self, error: PostgresError, index: int) -> None:
        """Name a parameter that was rejected, and the first column that it is assigned to."""
        error.context = f"parameter ${index + 1}"
        if column := self._destinations.get(index):
            self._locate(error, error.context, column)

    def explain(self, error: Exception, report: PostgresError, parameters: Sequence[object]) -> None:
        """Add the context to the `report` of an error that occurred during execution."""
        if isinstance(error, ReadFailedError | RowsRejectedError):
            self._explain_row(report)
        for column, _ in self._targets:
            if isinstance(error, TypeMismatchError) and error.column == column.name:
                self._locate(report, "value", column)
                return
        for index, column in self._destinations.items():
            labels = value if isinstance(value := parameters[index], list) else [value]
            if column.enum and report.message in map(column.enum.rejection, map(str, labels)):
                self.explain_parameter(report, index)
                return

    def _explain_row(self, error: PostgresError) -> None:
        """Name the operations that can have failed on a row."""
        known = [each for each in self._operations if error.sqlstate in (each.sqlstates or ())]
        unknown = [each for each in self._operations if each.sqlstates is None]
        found = list(dict.fromkeys(known + unknown))
        error.context = _listed([each.description for each in found], ", or ")
        if len(found) == 1 and found[0].column:
            error.table, error.column = self._tables.get(found[0].column, ""), found[0].column

    def _locate(self, error: PostgresError, subject: str, column: ColumnDef) -> None:
        error.table, error.column = self._tables[column.name], column.name
        error.context = f"{subject} for {_target(column)}"
        error.add_note(error.context)

    def schema_of(self, name: str, position: int = 0) -> TableSchema:
        """Return a table or view. The operations within a view are not traced."""
        schema = super().schema_of(name, position)
        if schema.view:
            self._operations.append(_Operation(f'view "{name}"', None))
        return schema

    def expression(self, node: Node) -> Value:
        """Bind an expression, and record it if it can fail."""
        first, n_placeholders = len(self._read), len(self._placeholders)
        value = super().expression(node)
        if node.key == "column":
            self._read.append(f'"{node.name}"')
        elif node.key == "placeholder":
            self._placeholders.append(node.value)
        self._parameters_in[value.node] = self._placeholders[n_placeholders:]
        self._types[node] = value.type
        calls = [NAMES.get(x.name) for x in _unseen(value.node, self._seen) if x.key == "function"]
        if node.key == "cast":
            source = self._types.get(node.this, UNKNOWN)
            description = f"cast{self._origin(first)} from {_title(source)} to {_title(value.type)}"
            self._operations.append(_Operation(description, _conversion_errors(source, value.type)))
            return value
        is_call = node.key == "function"
        name = node.name if is_call else node.expression and (node.value or BINARY.get(node.key))
        if name and (name in _ARITHMETIC or any(each and each.can_fail for each in calls)):
            description = f"{'function' if is_call else 'operator'} {name}{self._origin(first)}"
            self._operations.append(_Operation(description, _ARITHMETIC.get(name)))
        return value

    def _assigned(self, value: Value, schema: TableSchema, column: ColumnDef) -> Value:
        result, kind = super()._assigned(value, schema, column), type_of(column)
        if self._tables.setdefault(column.name, schema.name) != schema.name:
            self._tables[column.name] = ""
        self._targets.append((column, result.bare or result.node))
        for index in self._parameters_in.get(value.node, ()):
            self._destinations.setdefault(index, column)
        source = result.type if value.type == UNKNOWN else value.type
        if not value.literal and (source != kind or value.is_wide):
            description = f"assignment to {_target(column)}"
            self._operations.append(_Operation(description, _conversion_errors(source, kind), column.name))
        return result

    def _origin(self, first: int) -> str:
        names = list(dict.fromkeys(self._read[first:]))
        return f" on column{'s' * (len(names) > 1)} {_listed(names, ', ')}" if names else ""


def _conversion_errors(source: Type, target: Type) -> tuple[str, ...]:
    if source == UNKNOWN or target.category == "string":
        return ()
    is_parsed, element = source.element.category in ("string", "json"), target.element
    errors = ("22P02", "0A000") if target.is_array else ()
    if element.name in _TEMPORAL:
        return (*errors, "22008", *("22007", "22009", "22015", "22023", "0A000") * is_parsed)
    ranges = ("22003", "0A000") if element.category == "number" else ()
    return (*errors, *ranges, *("22P02", "22P05", "22023") * is_parsed)


def _unseen(tree: Node, seen: set[Node]) -> Iterator[Node]:
    """Yield each node once; a bound tree shares nodes, so that a plain walk can take exponential time."""
    is_repeated = False
    for node in tree.walk(lambda _: is_repeated):
        if not (is_repeated := node in seen):
            seen.add(node)
            yield node


def _title(kind: Type) -> str:
    return type_name(kind.oid, kind.field("", (0, 0)).typmod) if kind.length else str(kind)


def _target(column: ColumnDef) -> str:
    return f'column "{column.name}" of type {_title(type_of(column))}'


def _listed(items: list[str], separator: str) -> str:
    rest = len(items) - LISTED_MAX
    return separator.join(items[:LISTED_MAX] + [f"{rest} more"] * (rest > 0))
