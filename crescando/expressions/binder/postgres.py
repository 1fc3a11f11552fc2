"""Passes one expression of the table API through PostgreSQL's binder.

Each hole of its SQL becomes a column of an imaginary table or, for a constant without a type, a parameter.
For an ``int32`` operand x, ``round($1)`` thus becomes ``dround(CAST("1" AS float64))``, in which x then
replaces the column.
"""

from collections.abc import Callable, Sequence
from copy import replace
from decimal import Decimal
from functools import lru_cache, partial
from typing import Any, NamedTuple

from msgspec import structs

from crescando.errors import PostgresError, PredicateError, SqlError, StatementError, TypeMismatchError
from crescando.expressions.binder.sql_operands import Converted, Lowered, TypedOperand, is_untyped_list
from crescando.expressions.expression import Expr, InList, Literal, Placeholder
from crescando.expressions.parameters import Rebind, Unbound, Value
from crescando.expressions.translate import Translator
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.sql.clock import LATER_CLOCKS
from crescando.sql.constant import INT64_MAX, INT64_MIN, INTEGER_RANGE, Constant, Numeral, normalise
from crescando.sql.dialects import EXPRESSION, POSTGRES
from crescando.sql.postgres import inputs, oids, values
from crescando.sql.postgres.other_types import resolve_other_types
from crescando.sql.postgres.reader import PostgresParser
from crescando.sql.postgres.scope import columns_of
from crescando.sql.postgres.statement_binder import StatementBinder
from crescando.sql.postgres.types import BOOL, INT4, type_of
from crescando.sql.tree import QUERIES, Node, Parsed, identifier

_GRAMMAR = replace(POSTGRES, reserved=EXPRESSION.reserved, nesting_max=EXPRESSION.nesting_max)
"""A column named ``order`` needs no quotes."""

_TABLE = "operands"
_SESSION_WORDS = ("current_catalog", "current_role", "current_user", "session_user", "user")
_TYPE_ERRORS = ("22", "42725", "42804", "42846", "42P18")
"""The prefixes of the SQLSTATEs that mean `TypeMismatchError`."""


class _Translation(NamedTuple):
    """A tree in the store's grammar, and how the values of its parameters are computed."""

    tree: Node
    declared: tuple[int, ...]
    """The OID of each hole's constant, or 0 if it has no type or is a column."""
    inputs: values.Inputs

    def parameters(self, constants: Sequence[Value]) -> list[Any]:
        """Return the values of all parameters, including the derived ones, or raise `PostgresError`."""
        found = [self._read(index, each) for index, each in enumerate(constants)]
        for derive in self.inputs.derived:
            found.append(derive(found, None))
        for check in self.inputs.checks:
            check(found)
        return found

    def _read(self, index: int, value: Value) -> Any:
        if value is None or isinstance(value, Unbound):
            return None
        if _oid_of(value) != self.declared[index]:
            raise Rebind
        if self.declared[index] == oids.NUMERIC:
            return value.exact if isinstance(value, Numeral) else Decimal(value)  # type: ignore[arg-type]
        if self.declared[index] or index not in self.inputs.parameters:
            return value
        oid = self.inputs.parameters[index].oid or oids.TEXT
        if not isinstance(value, tuple):
            return inputs.parser(oid)(str(value))
        if oid not in oids.ELEMENTS:
            raise PostgresError("42804", f"a list was passed for a parameter of type {oids.type_name(oid)}")
        if not is_untyped_list(value):
            raise Rebind
        return [None if each is None else inputs.parser(oids.ELEMENTS[oid])(str(each)) for each in value]


def parse(text: str) -> tuple[PostgresParser, Node]:
    """Parse an expression without subqueries in PostgreSQL's grammar, or raise `PostgresError`."""
    reader = PostgresParser(text)
    reader.dialect = _GRAMMAR
    tree = reader.expression()
    if reader.peek().kind != "end" or any(each.key in QUERIES for each in tree.walk()):
        raise reader.error()
    for node in tree.walk():
        if node.key == "function" and node.this in _SESSION_WORDS:  # Only a column can have such a name here.
            node.key, node.args = "column", {"this": Node("identifier", node.start, this=node.this)}
    return reader, tree


def translated(
    template: str, operands: Sequence[TypedOperand], target: DataType | None, *, is_written: bool
) -> Lowered:
    """Return the meaning of SQL with a hole for each operand, cast to `target` if there is one.

    If the user `is_written` all of it, an unknown function or operator is a `PredicateError`.
    """
    columns = tuple(
        each.column and structs.replace(each.column, name=str(number), id=number, nullable=True)
        for number, each in enumerate(operands, 1)
    )
    declared = tuple(0 if each.column else _oid_of(each.value) for each in operands)
    try:
        translation = _translation(template, columns, declared, target)
        translator = _OperandTranslator(template, translation, operands)
        expression = translator.expression(translation.tree)
    except PostgresError as error:
        raise table_error(error, is_written=is_written) from None
    except SqlError as error:
        raise PredicateError(error.message, sqlstate=error.sqlstate) from None
    if target and type_of(ColumnDef("", target)).data_type is not target:  # SQL has no 8-bit integer.
        expression = expression.engine_cast(target)
    return Lowered(expression, translator.is_reusable)


@lru_cache(maxsize=1024)
def _translation(
    template: str, columns: tuple[ColumnDef | None, ...], declared: tuple[int, ...], target: DataType | None
) -> _Translation:
    reader, tree = parse(template)
    for node in tree.walk():
        if node.key == "placeholder" and (column := columns[node.value]):
            node.key, node.value, node.args = "column", None, {"this": identifier(column.name)}
        elif node.key == "function" and node.this in LATER_CLOCKS:
            node.args["this"] = "now"  # Their value would become a constant of the cached plan.
    table = TableSchema(_TABLE, tuple(filter(None, columns)), "")
    binder = StatementBinder(template, {_TABLE: table}, declared, len(declared))
    binder.collated = reader.collated
    resolve_other_types(reader, binder.names)
    binder.scope.add(_TABLE, columns_of(binder.schema_of(_TABLE)))
    value = binder.expression(tree)
    if target:
        value = values.explicitly(_castable(value, target), type_of(ColumnDef("", target)))
    if binder.plugin_types:  # No plan would notice that its definition has changed.
        name = next(iter(binder.plugin_types))
        raise PostgresError("0A000", f"function plug-in {name!r} needs an SQL statement in this expression")
    bound = values.range_checked(values.scalar(value)).node
    return _Translation(values.resolved(Node("paren", this=bound)), declared, binder.inputs)


def _castable(value: values.Value, target: DataType) -> values.Value:
    """Convert a Boolean to ``integer``, from which PostgreSQL can cast it to the other integer types."""
    return values.explicitly(value, INT4) if value.type == BOOL and target.is_integer else value


class _OperandTranslator(Translator):
    """Translates a tree, with the operands in place of its columns and parameters."""

    def __init__(self, template: str, translation: _Translation, operands: Sequence[TypedOperand]) -> None:
        super().__init__(Parsed(template, translation.tree, ()))
        self._translation, self._operands = translation, operands
        self._constants = [None if each.column else each.value for each in operands]
        self._parameters = translation.parameters(self._constants)
        self._varying = [
            index
            for index, x in enumerate(operands)
            if not x.column and isinstance(x.expression, Placeholder)
        ]
        self._are_independent = not (translation.inputs.derived or translation.inputs.checks)
        self.is_reusable = self._are_independent or len(self._varying) < 2

    def expression(self, node: Node) -> Expr:
        """See `Translator.expression`."""
        if node.key == "column" and node.name.isdigit():
            return self._operands[int(node.name) - 1].expression
        if node.key == "placeholder":
            return self._parameter(node.value)
        if node.key == "in" and (field := node.args.get("field")) and field.key == "placeholder":
            return InList(self.expression(node.this), self._list(field.value))
        return super().expression(node)

    def _list(self, index: int) -> tuple[Constant, ...] | Placeholder:
        """Return the list of an IN. One that needs no parsing stays a parameter, so that its plan is kept."""
        source = self._operands[index].expression
        is_text = self._translation.inputs.parameters[index].name == "text"
        if isinstance(source, Placeholder) and (is_text or isinstance(self._constants[index], Unbound)):
            return source
        self.is_reusable &= index not in self._varying
        values = self._parameters[index]
        return (None,) if values is None else tuple(map(normalise, values))

    def _parameter(self, index: int) -> Expr:
        """Return a parameter as a function of the one placeholder on which it depends, if there is one."""
        if index < len(self._constants) and isinstance(self._constants[index], Unbound):
            return self._operands[index].expression  # It may be the list of an IN.
        sources = [x for x in self._varying if x == index] if self._are_independent else self._varying
        if len(sources) != 1:
            return Literal(_constant(self._parameters[index]))
        source = self._operands[sources[0]].expression
        assert isinstance(source, Placeholder)
        compute = self._translation.parameters
        return Converted(source, partial(_recomputed, compute, self._constants, sources[0], index))


def _recomputed(
    compute: Callable[[Sequence[Value]], list[Any]],
    constants: Sequence[Value],
    source: int,
    index: int,
    value: Constant,
) -> Constant:
    """Return the parameter `index` for another value of the constant `source`."""
    try:
        return _constant(compute([*constants[:source], value, *constants[source + 1 :]])[index])
    except PostgresError as error:
        raise table_error(error, is_written=False) from None


def _constant(value: Any) -> Constant:
    return tuple(map(normalise, value)) if isinstance(value, list) else normalise(value)


def _oid_of(value: Value) -> int:
    """Return the type that a number has as a literal; 0 for any other constant."""
    if type(value) is int:
        low, high = INTEGER_RANGE[DataType.INT32]
        if low <= value <= high:
            return oids.INT4
        return oids.INT8 if INT64_MIN <= value <= INT64_MAX else oids.NUMERIC
    return oids.NUMERIC if isinstance(value, Decimal | Numeral) else 0


def table_error(error: PostgresError, *, is_written: bool) -> StatementError:
    """Return an error of PostgreSQL's binder in the class that the table API raises."""
    message = f"{error.message}. {error.hint}" if error.hint else error.message
    if error.sqlstate.startswith(_TYPE_ERRORS) or (error.sqlstate == "42883" and not is_written):
        return TypeMismatchError(message, sqlstate=error.sqlstate)
    return PredicateError(message, sqlstate=error.sqlstate)
