"""Resolves the names and types of an expression, producing a typed term that engines can evaluate.

Invariants:

- Names become column ids and all constants become parameters, so statements that differ only in constants
  share a shape.
- A constant is typed once, from the operand that it is combined with, by the same rule for every operator.
- A type mismatch is an error before anything is sent, never an empty result.
- A comparison with a number that no type can hold is rewritten, with a representable bound or as ``x = x`` or
  ``x <> x``. Those are true or false for every row, but still unknown for NULL.
"""

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from copy import copy
from decimal import Decimal
from fractions import Fraction
from functools import partial, reduce
from types import NoneType
from typing import TYPE_CHECKING, Any, TypeGuard

from msgspec import Struct
from msgspec.structs import replace

from crescando.catalog.datatypes.precisions import ROUNDING
from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.catalog.sources import require_current
from crescando.common.dates import dt
from crescando.common.lazy import lazy_import
from crescando.compute.columns.scaled import UNITS_MAX
from crescando.compute.functions import FUNCTIONS, plugins
from crescando.compute.statement.functions import (
    LOOKUP,
    OPERATORS,
    TEMPORAL,
    common_type,
    is_assignable,
    is_comparable,
    result_type,
)
from crescando.compute.statement.shape import Apply, ColumnRef, Parameter, Term
from crescando.errors import PredicateError, StatementError, TypeMismatchError, UnknownColumnError
from crescando.expressions.binder import sql_calls
from crescando.expressions.binder.bounds import folded, is_constant
from crescando.expressions.binder.spelled import all_spellings, only_spelling, returns_form
from crescando.expressions.binder.sql_operands import Converted, Lowered, TypedOperand, is_untyped_list
from crescando.expressions.binder.time_ranges import as_range
from crescando.expressions.draws import DRAWS, new_seed
from crescando.expressions.exact import SCALE_MAX, cast_operand, compared, operand, ratio_part
from crescando.expressions.expression import (
    CLOCKS,
    INTERVAL,
    SQL,
    Aliased,
    Call,
    ColumnName,
    Expr,
    Identifier,
    InList,
    Literal,
    Placeholder,
    ResolvedColumn,
    conjuncts,
    resolve,
)
from crescando.expressions.parameters import (
    NOW,
    UNBOUND,
    Convert,
    Rebind,
    Slot,
    Unbound,
    Value,
    exact_float,
    fit_column,
    list_values,
    literal_type,
    placeholders,
    type_constant,
    type_list,
)
from crescando.schema import DIGITS_MAX, ColumnDef, DataType, TableSchema
from crescando.sql.clock import CLOCK, LATER_CLOCKS, current_time
from crescando.sql.column_input import ColumnInput, input_of, precision_of
from crescando.sql.constant import (
    INT64_MAX,
    INT64_MIN,
    INTEGER_RANGE,
    AssumedUtc,
    Constant,
    Numeral,
    StoredList,
    UuidString,
    adapt,
    conversion_hint,
    describe,
    scale_of,
    units_of,
)

if TYPE_CHECKING:
    from crescando.expressions import interval
    from crescando.expressions.binder import intervals, wide
    from crescando.expressions.values import fitting, spellings
else:
    lazy_import(globals(), "crescando.expressions", "interval")
    lazy_import(globals(), "crescando.expressions.binder", "intervals", "wide")
    lazy_import(globals(), "crescando.expressions.values", "fitting", "spellings")

_MIRRORED = {"=": "=", "<>": "<>", "<": ">", "<=": ">=", ">": "<", ">=": "<="}
_NO_TABLE = TableSchema("", (), "")
_LEAVES = ColumnName, Literal, Placeholder
_LOGIC = frozenset({"and", "or", "not", "is_true", "is_false", "is_unknown"})
_SMALLINT_ARRAYS = {DataType("int8[]"), DataType("int16[]")}
"""They are one type in PostgreSQL's dialect."""

_ADAPTING = frozenset({NoneType, Unbound, str, UuidString, int, Decimal, Numeral})
"""The constants whose type in SQL depends on their use or on their value."""

_CLOCK_READINGS: dict[str, Callable[[dt.datetime], Constant] | None] = {
    "current_timestamp": None,
    "current_date": dt.datetime.date,
    "localtimestamp": lambda now: dt.datetime.combine(now.date(), now.time()),
    "localtime": dt.datetime.time,
}
"""The words that read the clock, and how each converts the instant."""

_ARITHMETIC = frozenset({"+", "-", "*", "div", "truediv", "floordiv", "%", "neg", "abs", "floor", "ceil"})
_CHOICES = frozenset({"coalesce", "greatest", "least"})
_EXACT = _CHOICES | {"case", "+", "-", "*", "%", "neg", "abs", "round", "trunc"}
"""Operators whose result is a decimal if their operands are."""


class _Untyped(Struct, frozen=True):
    """A constant that has no type yet."""

    value: Constant | Unbound
    source: Literal | Placeholder
    convert: Convert | None = None

    def converted(self, convert: Convert) -> _Untyped:
        """Apply a conversion to this value and to every later value of its parameter."""
        first = self.convert
        value = self.value if isinstance(self.value, Unbound) else convert(self.value)
        return _Untyped(value, self.source, convert if first is None else lambda each: convert(first(each)))


class Binder:
    """Binds the expressions of one statement, and collects their parameters in `slots`.

    `schema` has the columns that names can refer to; resolved columns need none. A placeholder that is
    missing from `values` is `UNBOUND`. Errors are subclasses of `StatementError`.
    `row_key` has the columns that distinguish rows for `DRAWS`; a single row needs none.
    """

    derives_ranges = True
    """Whether a comparison of a function of a time may become a range of its column, for an index."""

    def __init__(
        self, schema: TableSchema | None, values: Mapping[int | str, Value], row_key: Sequence[ColumnDef] = ()
    ) -> None:
        self._schema = schema or _NO_TABLE
        if self._schema.options:
            require_current(self._schema)
        self._columns: dict[int, ColumnDef] = {}
        """The columns that have been bound, by id."""
        self._row_key = row_key
        self._filters: list[Expr] = []
        self._draws: list[tuple[Call, Term]] = []
        self._lowered: dict[int, tuple[Call, Lowered]] = {}
        """The meaning of each `sql_call`, by its identity."""
        self._values = values
        self._now: Any = values.get(NOW.key)
        self._scale: int | None = None
        """In a decimal context, the largest scale at which floats are read as decimals."""
        self.slots: list[Slot] = []
        self.is_reusable = True
        """Whether the terms are valid for other values of the same Python types."""
        self.has_guessed = False
        """Whether an unbound placeholder was given a default type, because nothing determined one."""

    def predicate(self, expression: Expr) -> Term:
        """Bind a WHERE expression."""
        term = self._typed(expression, DataType.BOOL)
        if term.type is not DataType.BOOL:
            raise TypeMismatchError(
                f"a predicate is needed, but {expression!r} is {term.type.value}; compare it with something"
            )
        return term

    def row_filter(self, expression: Expr) -> Term:
        """Bind a predicate that only selects rows, and so need not fail for a row that it rejects."""
        self._filters = list(conjuncts(expression))
        return self.predicate(expression)

    def projection(self, expression: Expr) -> Term:
        """Bind an output column or an aggregate's argument."""
        self._draws.clear()
        return self._typed(expression, None)

    def key(self, expression: Expr) -> Term:
        """Bind an expression by which rows are grouped."""
        term = self.projection(expression)
        return term if wide.has_one_scale(term) else self._canonical(term)

    def _canonical(self, term: Term) -> Term:
        if not term.type.descriptor.canonical:
            return term
        if isinstance(term, Parameter):
            slot, canonical = self.slots[term.index], partial(spellings.canonical_constant, term.type)
            convert = _Untyped(None, slot.source, slot.convert).converted(canonical).convert
            stored = slot.stored and term.type.descriptor.canonical(slot.stored)
            self.slots[term.index] = replace(slot, stored=stored, convert=convert, peer_type=term.type)
            return term
        is_canonical = isinstance(term, ColumnRef) and self._columns[term.column].is_canonical
        return term if is_canonical else spellings.canonical_term(term)

    def comparison_key(self, expression: Expr) -> Expr:
        """Return an expression, or its canonical form if its type can store equal values differently."""
        with suppress(StatementError):  # Binding the statement reports it.
            term = self.projection(expression)
            if term.type.descriptor.canonical and not wide.has_one_scale(term):
                return Call("canonical", (expression,))
        return expression

    def limit(self, expression: Expr) -> Parameter:
        """Bind a LIMIT."""
        term = self._typed(expression, DataType.INT64)
        assert isinstance(term, Parameter)
        return term

    def assignment(self, column: ColumnDef, expression: Expr) -> Term:
        """Bind the right side of ``SET column = …``."""
        self._draws.clear()  # Columns with the same default share its expression.
        term = self._assigned(column, expression)
        if (digits := precision_of(column)) is not None:
            term = _apply(
                ROUNDING[column.type.value], _cast(term, column.type), self._typed(Literal(digits), None)
            )
        if not column.is_canonical:
            return term
        return self._canonical(term if term.type is column.type else _cast(term, column.type))

    def _assigned(self, column: ColumnDef, expression: Expr) -> Term:
        kind, first = column.type, len(self.slots)
        with self._decimal_context(expression, kind):
            bound = self._bind(expression)
        if isinstance(bound, _Untyped):
            if kind is DataType.BOOL:
                bound = bound.converted(partial(compared, kind))
            elif column.max_length or column.enum:
                bound = bound.converted(partial(fitting.fitted_value, self._schema.name, column))
            return self._as_assigned(bound, column)
        if is_assignable(kind, bound.type):
            if column.enum:
                return _apply("enum_value", bound, self._typed(Literal(column.enum.argument), None))
            if not column.generated:  # Its stored expression alone defines its values.
                bound = self._normalised(bound, column)
            limit = column.max_length
            return _apply("fit_length", bound, self._typed(Literal(limit), None)) if limit else bound
        if {kind, bound.type} == _SMALLINT_ARRAYS:
            return _cast(_cast(bound, DataType.STRING), kind)
        if (kind is VARDECIMAL and bound.type.is_numeric) or (kind.is_float and bound.type.is_wide_decimal):
            return _cast(bound, kind)
        is_exact = kind.is_exact or kind.is_wide_decimal
        if is_exact and self._is_rounded(bound, kind.scale):
            return _cast(bound, literal_type(kind))
        if kind.is_timestamp and (bound.type is DataType.DATE or self._is_from_clock(bound)):
            return _cast(bound, kind)
        if (kind.is_numeric and bound.type.is_numeric) or {kind, bound.type} <= set(TEMPORAL):
            del self.slots[first:]
            self._draws.clear()
            return self._typed(expression.cast(kind), None)
        raise TypeMismatchError(
            f"column {column.name!r} is {kind.value} and cannot take {expression!r}, which is "
            f"{bound.type.value}; convert it with .cast({kind.value!r})"
        )

    def _normalised(self, term: Term, column: ColumnDef) -> Term:
        """Convert a computed value to its column's normal form. A stored value of that type is copied."""
        rules = input_of(column)
        if rules is None or (form := rules.form) is None:
            return term
        if isinstance(term, ColumnRef):
            if input_of(self._columns[term.column]) == rules:
                return term
        elif isinstance(term, Apply):
            if returns_form(term.op, form) or (term.op == form.operator and len(term.args) == 1):
                return term
            if term.op == LOOKUP:  # The input function of the column's type has read its values.
                return term
            if term.op in ("case", "coalesce"):
                args = (self._normalised(x, column) if x.type is term.type else x for x in term.args)
                return Apply(term.op, tuple(args), term.type)
        if column.type is DataType.STRING:
            return _apply(form.operator, term)
        each = self._typed(Literal(f"$0 {form.operator}/1"), None)
        return _apply("array_map", term, each, self._typed(Literal(None), column.type))

    def _spelling_rules(self, expression: Expr) -> ColumnInput | None:
        """Return the rules for constants that are compared with a column whose strings have a normal form."""
        if not isinstance(expression, ColumnName) or self._names_clock(expression):
            return None
        rules = input_of(self._definition(expression))
        return rules if rules and rules.form else None

    def _spelled_comparison(self, op: str, column: Expr, other: Expr, expression: Call) -> Term | None:
        """Bind the comparison of a column that has `_spelling_rules` with a constant; None for any other."""
        if (rules := self._spelling_rules(column)) is None:
            return None
        if isinstance(other, Call) and other.target is DataType.STRING and self._is_string(other.args[0]):
            other = other.args[0]  # CAST(... AS UUID) is only a cast to string.
        if not isinstance(other, Literal | Placeholder):
            return None
        term, constant = self._typed(column, None), self._bind(other)
        assert isinstance(constant, _Untyped)
        with suppress(Rebind):
            return self._comparison(op, term, constant.converted(partial(only_spelling, rules)), expression)
        assert rules.form is not None
        assert not isinstance(constant.value, Unbound)
        self.is_reusable &= not _has_placeholder(other)
        if op in ("=", "<>"):
            is_equal = self._membership(InList(column, (constant.value,)))
            return is_equal if op == "=" else _apply("not", is_equal)
        # The constant may come from a row that was stored in its spelling, as in keyset pagination.
        if term.type is DataType.STRING:
            term = _apply(rules.form.operator, term)
        return self._comparison(op, term, self._bind(Literal(rules.spellings(constant.value)[0])), expression)

    def _is_string(self, expression: Expr) -> bool:
        if isinstance(expression, Placeholder):
            return isinstance(self._values.get(expression.key), str)
        return isinstance(expression, Literal) and isinstance(expression.value, str)

    def _is_rounded(self, term: Term, scale: int) -> bool:
        """Check that a term's values have at most `scale` fractional digits, whatever its type."""
        if (term.type.is_integer or term.type.precision) and term.type.scale <= scale:
            return True
        if not isinstance(term, Apply):
            return term.type.is_wide_decimal and self._fits_scale(term, scale)
        op, args = term.op.removeprefix("numeric_"), term.args
        if op in ("round", "trunc", "floor", "ceil") and len(args) == 1:
            return True
        if op in ("round", "trunc") and isinstance(args[1], Parameter):
            digits = self.slots[args[1].index]
            self.is_reusable &= digits.is_fixed
            return digits.stored is None or digits.stored <= scale
        if op == "cast" and term.type is VARDECIMAL:
            return self._is_rounded(args[0], scale)
        if op == "case":
            args = (*args[1::2], args[-1])
        elif op not in _CHOICES and op not in ("+", "-", "neg", "abs"):
            return False
        return all(self._is_rounded(arg, scale) or self._fits_scale(arg, scale) for arg in args)

    def _fits_scale(self, term: Term, scale: int) -> bool:
        """Check a constant's value, since its type was widened to match the other operands."""
        if not isinstance(term, Parameter) or not term.type.is_numeric:
            return False
        slot = self.slots[term.index]
        self.is_reusable &= slot.is_fixed
        if slot.stored is None:
            return True
        if term.type.is_wide_decimal:
            return wide.fits_scale(slot.stored, scale)
        if term.type.is_float:
            return bool(round(slot.stored, scale) == slot.stored)
        return not slot.stored % 10 ** (term.type.scale - scale)

    def _is_from_clock(self, term: Term) -> bool:
        if not term.type.is_timestamp:
            return False
        if isinstance(term, Apply):
            return self._is_from_clock(term.args[0])
        return isinstance(term, Parameter) and self.slots[term.index].source is NOW

    @contextmanager
    def _decimal_context(self, expression: Expr, *targets: DataType) -> Iterator[None]:
        """Read floats as decimals within an expression that involves decimals and no float column."""
        kinds = [*targets, *self._operand_types(expression)]
        outer, self._scale = self._scale, None
        if any(kind.is_decimal for kind in kinds) and not any(kind.is_float for kind in kinds):
            self._scale = max(SCALE_MAX, *(kind.scale for kind in kinds))
        try:
            yield
        finally:
            self._scale = outer

    def _operand_types(self, expression: Expr) -> Iterator[DataType]:
        if _is_sql_call(expression):
            yield from self._operand_types(self._meaning(expression))
        elif isinstance(expression, Call) and expression.target is not None:
            yield expression.target
        elif isinstance(expression, ColumnName):
            bound = self._bind(expression)
            if not isinstance(bound, _Untyped):
                yield bound.type
        elif isinstance(expression, (Literal, Placeholder)):
            value = expression.value if isinstance(expression, Literal) else self._values.get(expression.key)
            if isinstance(value, Decimal):
                yield DataType.decimal(DIGITS_MAX)
        else:
            children = expression.children()
            if isinstance(expression, Call) and expression.op == "case":
                children = (*children[1::2], children[-1])
            for child in children:
                yield from self._operand_types(child)

    # Creating parameters.
    def _as_assigned(self, constant: _Untyped, column: ColumnDef) -> Parameter:
        stored = None if isinstance(constant.value, Unbound) else fit_column(constant.value, column)
        return self._parameter(column.type, constant.source, stored, target=column, convert=constant.convert)

    def _as_parameter(self, constant: _Untyped, peer_type: DataType | None) -> Parameter:
        kind, stored = type_constant(constant.value, peer_type)
        self.has_guessed |= peer_type is None and isinstance(constant.value, Unbound)
        return self._parameter(kind, constant.source, stored, peer_type=peer_type, convert=constant.convert)

    def _parameter(
        self,
        kind: DataType,
        source: Any,
        stored: Any,
        *,
        peer_type: DataType | None = None,
        target: ColumnDef | None = None,
        many: bool = False,
        convert: Convert | None = None,
    ) -> Parameter:
        self.slots.append(
            Slot(kind, peer_type, target, source, many, not _has_placeholder(source), stored, convert)
        )
        return Parameter(len(self.slots) - 1, kind, many)

    # Binding expressions.
    def _typed(self, expression: Expr, peer_type: DataType | None) -> Term:
        return self._as_term(self._bind(expression), peer_type)

    def _as_term(self, bound: Term | _Untyped, peer_type: DataType | None) -> Term:
        return self._as_parameter(bound, peer_type) if isinstance(bound, _Untyped) else bound

    def _bind(self, expression: Expr) -> Term | _Untyped:
        """Resolve an expression. A constant stays `_Untyped` until its use determines its type."""
        match expression:
            case ColumnName():
                if self._names_clock(expression):
                    return self._clock(expression.name.lower())
                column = self._definition(expression)
                self._columns[column.id] = column
                return ColumnRef(column.id, column.type)
            case Literal():
                return _Untyped(expression.value, expression)
            case Placeholder():
                return _Untyped(self._values.get(expression.key, UNBOUND), expression)
            case Converted():
                constant = self._bind(expression.source)
                assert isinstance(constant, _Untyped)
                return constant.converted(expression.convert)
            case InList():
                return self._membership(expression)
            case Aliased():
                return self._bind(expression.term)
            case Call():
                try:
                    return self._call(expression)
                except TypeMismatchError as error:
                    raise _with_location(error, expression) from error
        raise PredicateError(f"{expression!r} is not a supported expression")

    def _definition(self, column: ColumnName) -> ColumnDef:
        """Return the column that a reference means."""
        if isinstance(column, ResolvedColumn):
            return column.definition
        names = self._schema.column_names
        name = resolve(column, names)
        if column.is_quoted and name not in names:
            literal = name.replace("'", "''")
            hint = f"if you mean a string, use single quotes: '{literal}'"
            raise UnknownColumnError(name, self._schema.name, names, hint)
        return self._schema.column(name)

    def _names_clock(self, column: ColumnName) -> bool:
        """Return whether a name means a clock, because no column has it."""
        if not isinstance(column, Identifier) or column.name.lower() not in _CLOCK_READINGS:
            return False
        names = self._schema.column_names
        return resolve(column, names) not in names

    def _draw(self, expression: Call) -> Term:
        """Bind a random value. The subject of CASE occurs in every condition, but is drawn once."""
        for known, term in self._draws:
            if known is expression:
                return term
        (op, n_hashes), key = DRAWS[expression.op], [ColumnRef(x.id, x.type) for x in self._row_key]
        seeds = [self._parameter(DataType.INT64, NOW, new_seed(), convert=new_seed) for _ in range(n_hashes)]
        term = _apply(op, *(_apply("hash_row", seed, *key) for seed in seeds))
        self._draws.append((expression, term))
        return term

    def _clock(self, name: str) -> _Untyped:
        self._now = self._now or current_time()
        now = _Untyped(self._now, NOW)
        if name in LATER_CLOCKS:
            return now.converted(_statement_time)
        reading = _CLOCK_READINGS[name]
        return now.converted(partial(_read_clock, reading)) if reading else now

    def _membership(self, expression: InList) -> Term:
        source = expression.values
        listed, convert = list_values(source, self._values), None
        if rules := self._spelling_rules(expression.term):
            convert = partial(all_spellings, rules)
            listed = listed if type(listed) is StoredList else convert(listed)
        with self._decimal_context(expression):
            bound = _without_widening(self._bind(expression.term))
        try:
            if isinstance(bound, _Untyped):
                # A NULL takes its type from the list.
                self.is_reusable &= not _has_placeholder(source)
                first = next((value for value in listed if value is not None), None)
                bound = self._as_parameter(bound, None if first is None else type_constant(first, None)[0])
            term = self._canonical(bound)
            if term.type is DataType.DATE and (
                timestamps := [x for x in listed if isinstance(x, dt.datetime)]
            ):
                self.is_reusable &= not _has_placeholder(source)
                term = _cast(term, type_constant(timestamps[0], None)[0])
            kind = literal_type(term.type)
            stored, dropped = type_list(listed, term.type)
        except TypeMismatchError as error:
            raise _with_location(error, expression) from error
        if dropped and not stored:
            self.is_reusable &= not _has_placeholder(source)
            return _constant_truth(term, truth=False)
        values = self._parameter(kind, source, stored, peer_type=term.type, many=True, convert=convert)
        return Apply("in", (term, values), DataType.BOOL)

    def _call(self, expression: Call) -> Term | _Untyped:
        op, args = expression.op, expression.args
        if op.startswith(SQL):
            return self._bind(self._meaning(expression))
        if op.startswith(sql_calls.ESCAPING):
            return self._like(op.removeprefix(sql_calls.ESCAPING), args)
        if op in DRAWS:
            return self._draw(expression)
        if op in CLOCKS or op in LATER_CLOCKS:
            return self._clock(op)
        if op in _MIRRORED:
            args = tuple(self._meaning(x) if _is_sql_call(x) else x for x in args)
            for symbol, column, other in ((op, args[0], args[1]), (_MIRRORED[op], args[1], args[0])):
                if (spelled := self._spelled_comparison(symbol, column, other, expression)) is not None:
                    return spelled
            first = len(self.slots)
            if isinstance(args[0], _LEAVES) and isinstance(args[1], _LEAVES):  # They need no context.
                return self._as_range(
                    self._comparison(op, self._bind(args[0]), self._bind(args[1]), expression), first
                )
            with self._decimal_context(expression):
                left, right = map(self._compared, sides := _without_difference(*args))
            if sides[0] is not args[0] and any(
                getattr(x, "type", None) is intervals.TIME_TYPE for x in (left, right)
            ):
                # The rewritten sum would wrap around midnight.
                raise TypeMismatchError("times can be subtracted only in an SQL statement")
            comparison = self._comparison(op, left, right, expression)
            if (ranged := self._as_range(comparison, first)) is not comparison or sides[0] is not args[0]:
                return ranged
            varying = args[1] if isinstance(left, _Untyped) or is_constant(left) else args[0]
            return self._as_epoch_range(comparison, first, expression, varying)
        if op == "cast":
            return self._cast(expression)
        if op == LOOKUP and expression.target is not None:
            return self._lookup(expression.target, *args)
        if plugins.is_plugin(op):
            return self._plugin_call(expression)
        if op.startswith(INTERVAL):
            return self._interval(interval.parts_of(expression))
        if op in ("+", "-", "date_add") and (parts := interval.parts_of(args[1])):
            return self._add_interval(args[0], parts, -1 if op == "-" else 1)
        if op == "+" and (parts := interval.parts_of(args[0])):
            return self._add_interval(args[1], parts, 1)
        bound = list(map(self._compared if op in ("like", "ilike") else self._bind, args))
        if (
            op in ("+", "-")
            and _is_unbound(bound[1])
            and getattr(bound[0], "type", None) in intervals.SHIFTED
        ):
            bound[1], self.has_guessed = self._as_term(bound[1], intervals.INTERVAL_TYPE), True
        if op in _ARITHMETIC and any(map(_is_interval, bound)):
            peer_type = DataType.TIMESTAMP if op in ("+", "-") else DataType.FLOAT64
            operands = [self._as_term(x, None if _is_naive(x) or _is_date(x) else peer_type) for x in bound]
            self.has_guessed |= any(map(_is_unbound, bound))
            return intervals.interval_arithmetic(op, operands)
        if (op == "widen" or any(map(_is_wide, bound))) and (found := self._wide_call(op, bound)) is not None:
            return found
        if op in ("+", "-") and (shifted := self._date_arithmetic(op, bound)) is not None:
            return shifted
        if op in ("+", "-", "*") and (rational := self._rational(op, bound)) is not None:
            return rational
        if op in _EXACT:
            bound = self._decimal_operands(op, bound)
        if op == "nullif" and isinstance(bound[1], _Untyped) and not isinstance(bound[0], _Untyped):
            bound[1] = bound[1].converted(partial(compared, bound[0].type))
        terms = self._arguments(op, list(map(self._as_string, bound)) if op == "concat" else bound)
        if op == "nullif" and terms != (keys := tuple(map(spellings.canonical_term, _comparable(*terms)))):
            null = self._typed(Literal(None), terms[0].type)
            return _apply("case", _apply("=", *keys), null, terms[0])
        if op == "date_diff":
            terms = tuple(_cast(term, DataType.DATE) if term.type.is_timestamp else term for term in terms)
        if op == "-" and all(term.type.is_timestamp for term in terms):
            raise TypeMismatchError(
                "a difference of timestamps can only be compared with an INTERVAL; "
                "use micros_between() or date_diff() for a number"
            )
        return _apply(op, *terms)

    def _meaning(self, call: Call) -> Expr:
        """Return an `sql_call` in the engine's operators."""
        if id(call) not in self._lowered:
            self.has_guessed |= any(key not in self._values for key in placeholders([call]))
            self._lowered[id(call)] = call, sql_calls.lowered(call, list(map(self._typed_operand, call.args)))
        _, meaning = self._lowered[id(call)]
        self.is_reusable &= meaning.is_reusable
        return meaning.expression

    def _typed_operand(self, expression: Expr) -> TypedOperand:
        """Find the type of an operand without creating its parameters."""
        trial = copy(self)
        trial.slots, trial._draws = [], []
        bound = trial._bind(expression)
        if (
            isinstance(bound, _Untyped)
            and bound.source is expression
            and (type(bound.value) in _ADAPTING or is_untyped_list(bound.value))
        ):
            return TypedOperand(expression, None, bound.value)
        term = trial._as_term(bound, None)
        if isinstance(term, ColumnRef):
            return TypedOperand(expression, self._columns[term.column])
        return TypedOperand(expression, ColumnDef("", term.type))

    def _like(self, op: str, args: Sequence[Expr]) -> Term:
        """Bind a match whose escape character is the backslash, which most constant patterns lack."""
        string, pattern = self._arguments(op, list(map(self._compared, args)))
        if isinstance(pattern, Parameter):
            slot = self.slots[pattern.index] = sql_calls.guarded_pattern(self.slots[pattern.index])
            if not sql_calls.has_backslash(slot.stored):
                return _apply(op, string, pattern)
        return _apply(op, string, pattern, self._typed(Literal("\\"), None))

    def _plugin_call(self, call: Call) -> Term:
        """Bind a call of a function plug-in, with the arguments in their declared types."""
        function, terms = plugins.resolved(call.op), []
        if len(call.args) != len(function.argument_types):
            raise TypeMismatchError(
                f"wrong number of arguments for {plugins.name_of(call.op)}(): "
                f"expected {len(function.argument_types)}, got {len(call.args)}",
                sqlstate="42883",
            )
        for argument, kind in zip(call.args, function.argument_types, strict=True):
            term = self._typed(argument, kind)
            terms.append(_converted(term, kind) if _is_implicit(term.type, kind) else term)
        return _apply(function.operator, *terms)

    def _wide_call(self, op: str, bound: list[Term | _Untyped]) -> Term | None:
        """Bind a call with a wide decimal argument; None if it needs no conversions."""
        if op == "case" or op in _CHOICES:
            places = [n for n in range(len(bound)) if op != "case" or n % 2 or n == len(bound) - 1]
            values = {n: self._wide_operand(bound[n]) for n in places}
            kind = common_type([each.type for each in values.values()])
            typed = {n: _converted(each, kind or each.type) for n, each in values.items()}
            return _apply(op, *(typed.get(n) or self._as_term(x, DataType.BOOL) for n, x in enumerate(bound)))
        if op == "nullif" and len(bound) == 2:
            first = self._wide_operand(bound[0])
            is_equal = self._wide_comparison("=", _cast(first, first.type), bound[1])
            return _apply("case", is_equal, self._typed(Literal(None), first.type), first)
        takes_floats = op in FUNCTIONS and FUNCTIONS[op].takes_floats
        if not (takes_floats or op in _ARITHMETIC or op in wide.FUNCTIONS or op == "widen"):
            return None
        terms = list(map(self._wide_operand, bound))
        if takes_floats or any(each.type.is_float for each in terms):
            return _apply(op, *(_cast(x, DataType.FLOAT64) if x.type.is_wide_decimal else x for x in terms))
        if op == "widen" and len(terms) == 1 and terms[0].type.is_wide_decimal:
            return terms[0]
        term = _apply(wide.FUNCTIONS.get(op, op), *terms)
        if (narrow := wide.without_widening(term)) is not None:
            if wide.fits(narrow, self.slots, uses_values=False):
                return narrow
            # Only a narrow constant lets a condition on a narrow column use indexes.
            if wide.is_constant(narrow) and wide.fits(narrow, self.slots, uses_values=True):
                self.is_reusable = False
                return narrow
        return _converted(term, terms[0].type) if op == "abs" else term

    def _wide_operand(self, bound: Term | _Untyped) -> Term:
        """Type a constant by its own digits."""
        if not isinstance(bound, _Untyped):
            return bound
        exact = bound.converted(wide.exact_constant) if isinstance(bound.value, float) else bound
        is_long = (type(value := exact.value) is int and _is_long(value)) or value != value
        self.is_reusable &= not (is_long and _has_placeholder(bound.source))
        return self._as_parameter(exact, VARDECIMAL if is_long else None)

    def _wide_comparison(self, op: str, left: Term, right: Term | _Untyped) -> Term:
        """Bind a comparison with a wide decimal, in the form that keys, joins and indexes can best use."""
        is_equality = op in ("=", "<>")
        if isinstance(right, _Untyped) and left.type.is_wide_decimal:
            right = right.converted(wide.exact_constant)
            keys = {self._schema.partition_key, *self._schema.primary_key}
            is_stored = isinstance(left, ColumnRef) and (
                is_equality or self._columns[left.column].name in keys
            )
            with suppress(Rebind):
                if is_stored or isinstance(right.value, str):
                    constant = self._as_parameter(
                        right.converted(partial(wide.fitting_constant, left.type)), left.type
                    )
                    return _apply(op, self._canonical(left), self._canonical(constant))
                key = self._as_parameter(right.converted(wide.key_constant), DataType.INT64)
                return _apply(op, _apply("numeric_key", left), key)
            self.is_reusable &= not _has_placeholder(right.source)
        sides = left, self._wide_operand(right)
        if not all(each.type.is_numeric for each in sides):
            return _apply(op, *sides)
        if any(each.type.is_float for each in sides):
            return _apply(op, *(_converted(each, DataType.FLOAT64) for each in sides))
        if is_equality:
            kind = wide.equality_type(left.type, sides[1].type)
            return _apply(op, *(self._canonical(_converted(each, kind)) for each in sides))
        return _apply(op, _apply("numeric_compare", *sides), self._typed(Literal(0), None))

    def _compared(self, expression: Expr) -> Term | _Untyped:
        first, bound = len(self.slots), _without_widening(self._bind(expression))
        # A draw shares its slots with its other occurrences.
        return bound if isinstance(bound, _Untyped) or self._draws else folded(bound, self.slots, first)

    def _as_epoch_range(self, comparison: Term, first: int, expression: Call, varying: Expr) -> Term:
        """Invert a conversion that can fail. The rows in the range are still converted, for their errors."""
        if id(expression) not in map(id, self._filters):
            return comparison
        if (ranged := self._as_range(comparison, first, inverts_epochs=True)) is comparison:
            return comparison
        with self._decimal_context(expression):
            converted = self._typed(varying, None)
        return _apply("and", ranged, _constant_truth(converted, truth=True))

    def _as_range(self, comparison: Term, first: int, *, inverts_epochs: bool = False) -> Term:
        """Apply `as_range` to a comparison whose parameters are ``slots[first:]``."""
        if not self.derives_ranges or self._draws or not isinstance(comparison, Apply):
            return comparison
        op, (left, right) = comparison.op, comparison.args
        if is_constant(left):
            op, left, right = _MIRRORED[op], right, left
        try:
            return as_range(op, left, right, self.slots, first, inverts_epochs) or comparison
        except Rebind:
            self.is_reusable &= all(each.is_fixed for each in self.slots[first:])
            return comparison

    def _as_string(self, bound: Term | _Untyped) -> Term | _Untyped:
        """Convert an operand of ``||`` that is neither a string nor bytes."""
        if isinstance(bound, _Untyped):
            if not _has_type(bound) or isinstance(bound.value, (str, bytes)):
                return bound
            if isinstance(bound.value, float):
                bound = bound.converted(partial(cast_operand, DataType.STRING))
            bound = self._as_parameter(bound, None)
        if bound.type is DataType.BOOL:
            true, false, null = (self._typed(Literal(x), DataType.STRING) for x in ("true", "false", None))
            return _apply("case", bound, true, _apply("not", bound), false, null)
        return bound if bound.type.is_textual else _cast(bound, DataType.STRING)

    def _decimal_operands(self, op: str, bound: list[Term | _Untyped]) -> list[Term | _Untyped]:
        """In a decimal context, read float operands as decimals."""
        kinds = [each.type for each in bound if not isinstance(each, _Untyped)]
        if self._scale is None or any(kind.is_float for kind in kinds):
            return bound
        if op == "*":
            convert = partial(operand, SCALE_MAX - sum(kind.scale for kind in kinds), SCALE_MAX)
        else:
            convert = partial(operand, self._scale, DIGITS_MAX - max([0, *(kind.scale for kind in kinds)]))
        return [
            each.converted(convert) if isinstance(each, _Untyped) and isinstance(each.value, float) else each
            for each in bound
        ]

    def _rational(self, op: str, bound: Sequence[Term | _Untyped]) -> Term | None:
        """Combine an integer and a decimal literal with one rounding: ``n * 0.1`` is ``n * 1 / 10``.

        Decimal arithmetic would overflow on large integers.
        """
        is_swapped = isinstance(bound[0], _Untyped)
        term, literal = reversed(bound) if is_swapped else bound
        if self._scale is not None or isinstance(term, _Untyped) or not term.type.is_integer:
            return None
        if not isinstance(literal, _Untyped) or not isinstance(literal.value, Numeral):
            return None
        top, bottom = (
            self._as_parameter(literal.converted(partial(ratio_part, index)), None) for index in (0, 1)
        )
        if op != "*":
            term = _apply("*", term, bottom)
        return _apply("truediv", _apply(op, top, term) if is_swapped else _apply(op, term, top), bottom)

    def _interval(self, parts: Sequence[tuple[str, Expr]]) -> Term:
        """Bind an INTERVAL expression as a value."""
        terms = []
        for unit, amount in parts:
            if isinstance(count := self._bind(amount), _Untyped):
                terms.append(
                    self._as_term(
                        count.converted(partial(intervals.interval_of, unit)), intervals.INTERVAL_TYPE
                    )
                )
            else:
                one = self._typed(Literal(intervals.interval_of(unit, 1)), None)
                terms.append(intervals.interval_arithmetic("*", (one, count)))
        return reduce(lambda *pair: intervals.interval_arithmetic("+", pair), terms)

    def _add_interval(self, moment: Expr, parts: Sequence[tuple[str, Expr]], sign: int) -> Term:
        """Add an interval. Months are summed and added first, so that the day is clamped only once."""
        bound = self._bind(moment)
        self.has_guessed |= _is_unbound(bound)
        term = self._as_term(bound, None if _is_date(bound) or _is_naive(bound) else DataType.TIMESTAMP)
        if term.type not in TEMPORAL:
            return intervals.interval_arithmetic("+" if sign > 0 else "-", (term, self._interval(parts)))
        totals: dict[str, Term] = {}
        for unit, amount in parts:
            op, factor = interval.UNITS[unit]
            if op == "date_add" and term.type.is_timestamp:
                op, factor = "add_micros", factor * interval.DAY_US
            count = self._bind(amount)
            if isinstance(count, _Untyped):
                count = self._as_parameter(
                    count.converted(partial(interval.steps_of, sign * factor, unit)), DataType.INT64
                )
            elif count.type.is_integer:
                count = _apply("*", count, self._typed(Literal(sign * factor), None))
            else:
                raise TypeMismatchError(f"a computed number of {unit}s must be an integer; cast it")
            totals[op] = _apply("+", totals[op], count) if op in totals else count
        for op in ("add_months", "date_add", "add_micros"):
            if op in totals:
                if op == "add_micros" and term.type is DataType.DATE:
                    term = _cast(term, DataType.TIMESTAMP_NTZ)
                term = _apply(op, term, totals[op])
        return term

    def _lookup(self, kind: DataType, key: Expr, seed: Expr, keys: Expr, values: Expr) -> Term:
        """Bind ``lookup`` with parameters that are each a `StoredList`. A string is listed by its hash."""

        def listed(source: Expr, element: DataType) -> Parameter:
            stored = tuple(list_values(source, self._values))
            return self._parameter(element, source, stored, peer_type=element, many=True)

        term = self._typed(key, None)
        if not term.type.is_integer:
            term = _apply("hash_row", self._typed(seed, DataType.INT64), term)
        operands = _converted(term, DataType.INT64), listed(keys, DataType.INT64), listed(values, kind)
        return Apply(LOOKUP, operands, kind)

    def _cast(self, expression: Call) -> Term:
        target = expression.target
        assert target is not None
        with self._decimal_context(expression.args[0], target):
            bound = self._bind(expression.args[0])
        if isinstance(bound, _Untyped):
            if target.is_wide_decimal:
                bound = bound.converted(partial(wide.cast_constant, target))
            if bound.value is None or target.is_packed:
                given = self._as_parameter(bound, target)
                return _cast(given, target) if target.is_packed and given.type is not target else given
            if target.is_decimal or (isinstance(bound.value, Numeral) and not target.is_float):
                bound = bound.converted(partial(cast_operand, target))
            elif isinstance(bound.value, str) and not target.is_number:
                bound = bound.converted(partial(_cast_string, target))
        elif bound.type is target and DataType.STRING in (target, target.descriptor.element):
            return bound
        elif target.is_decimal and bound.type.scale <= target.scale:
            bound = wide.without_widening(bound) or bound  # A result that overflows would not fit either.
        term = self._as_term(bound, target if _is_unbound(bound) else None)
        is_plain = isinstance(term, Parameter) and target in (DataType.INT64, DataType.STRING)
        return term if is_plain and term.type is target else _cast(term, target)

    def _arguments(self, op: str, bound: Sequence[Term | _Untyped]) -> tuple[Term, ...]:
        """Type the constants among a call's arguments, from its signature or the other arguments."""
        if op == "case":
            values = self._unified([*bound[1::2], bound[-1]])
            conditions = [self._as_term(each, DataType.BOOL) for each in bound[:-1:2]]
            pairs = [term for pair in zip(conditions, values, strict=False) for term in pair]
            return (*pairs, values[-1])
        if op in _CHOICES:
            return tuple(self._unified(bound))
        if op in _LOGIC:
            return tuple(self._as_term(each, DataType.BOOL) for each in bound)
        wanted = OPERATORS[op].constant_types if op in OPERATORS else ()
        if wanted:
            if op == "micros_between" and DataType.TIMESTAMP_NTZ in self._known_types(bound):
                wanted = (DataType.TIMESTAMP_NTZ,) * 2
            if _is_date(bound[0]) and op not in ("add_micros", "micros_between"):
                wanted = (DataType.DATE, *wanted[1:])
            if _is_naive(bound[0]) and op != "micros_between":
                wanted = (DataType.TIMESTAMP_NTZ, *wanted[1:])
            wanted = (*wanted, *(None for _ in bound))
            if DataType.BYTES in self._known_types(bound):
                wanted = tuple(DataType.BYTES if kind is DataType.STRING else kind for kind in wanted)
            return tuple(
                self._as_term(each, peer_type) for each, peer_type in zip(bound, wanted, strict=False)
            )
        if op in _ARITHMETIC or op == "nullif":
            known = self._known_types(bound)
            # In arithmetic, integers and Decimals keep their own type, which determines the kind of division
            # and the result's scale.
            peer_type = known[0] if known else None
            keeps = op in _ARITHMETIC
            return tuple(self._as_operand(each, peer_type, keeps) for each in bound)
        peer_type = DataType.TIMESTAMP if op.startswith(("trunc_", "extract_")) else None
        self.has_guessed |= peer_type is not None and any(map(_is_unbound, bound))
        return tuple(
            self._as_term(each, None if _is_date(each) or _is_naive(each) else peer_type) for each in bound
        )

    def _as_operand(self, bound: Term | _Untyped, peer_type: DataType | None, keeps_integers: bool) -> Term:
        if not isinstance(bound, _Untyped):
            return bound
        if isinstance(bound.value, Numeral):
            bound = bound.converted(partial(adapt, kind=peer_type))
        if keeps_integers and isinstance(bound.value, (int, Decimal)):
            peer_type = None
        return self._as_parameter(bound, peer_type)

    def _unified(self, bound: Sequence[Term | _Untyped]) -> list[Term]:
        """Type operands that must share a type. Constants such as NULL and strings adapt to the others."""
        known = self._known_types(bound)
        peer_type = common_type(known) if known else None
        # A float that was read as a decimal must not narrow to an integer, which divides differently.
        is_integer = peer_type is not None and peer_type.is_integer
        return [
            self._as_term(
                each, None if is_integer and isinstance(each, _Untyped) and each.convert else peer_type
            )
            for each in bound
        ]

    def _known_types(self, bound: Sequence[Term | _Untyped]) -> list[DataType]:
        """Return the types of the terms or, if there are none, of the constants that have a value."""
        known = [each.type for each in bound if not isinstance(each, _Untyped)]
        if known:
            return known
        typed = [each for each in bound if isinstance(each, _Untyped) and _has_type(each)]
        # The scale comes from the value, so the plan is not valid for other values.
        self.is_reusable &= not any(
            isinstance(each.value, Decimal) and _has_placeholder(each.source) for each in typed
        )
        return [type_constant(each.value, None)[0] for each in typed]

    def _date_arithmetic(self, op: str, bound: Sequence[Term | _Untyped]) -> Term | None:
        """Bind ``date ± days`` or ``date - date``; None if neither operand is a date."""
        left, right = bound
        if not (_is_date(left) or _is_date(right)):
            return None
        if op == "-" and (_is_date(right) or (isinstance(right, _Untyped) and isinstance(right.value, str))):
            dates = (self._as_term(left, DataType.DATE), self._as_term(right, DataType.DATE))
            return Apply("date_diff", dates, result_type("date_diff", tuple(date.type for date in dates)))
        if op == "+" and not _is_date(left):
            left, right = right, left
        # An unbound placeholder may turn out to be a date, which needs another operator.
        self.has_guessed |= op == "-" and _is_unbound(right)
        date, days = self._as_term(left, DataType.DATE), self._as_term(right, DataType.INT64)
        if op == "-":
            days = Apply("neg", (days,), result_type("neg", (days.type,)))
        return Apply("date_add", (date, days), result_type("date_add", (date.type, days.type)))

    def _comparison(self, op: str, left: Term | _Untyped, right: Term | _Untyped, expression: Call) -> Term:
        """Bind a comparison: a constant adapts to the other side, and a date widens to a timestamp."""
        if isinstance(left, _Untyped) and (not isinstance(right, _Untyped) or _defers_to(left, right)):
            op, left, right = _MIRRORED[op], right, left
        if isinstance(left, _Untyped):
            known = [] if _has_type(left) else self._known_types([right])
            left = self._as_parameter(left, known[0] if known else None)
        if not isinstance(right, _Untyped) and {left.type, right.type} == _SMALLINT_ARRAYS:
            left, right = (_cast(_cast(x, DataType.STRING), DataType("int16[]")) for x in (left, right))
        if left.type.is_wide_decimal or (not isinstance(right, _Untyped) and right.type.is_wide_decimal):
            return self._wide_comparison(op, left, right)
        if isinstance(right, _Untyped):
            if (
                left.type is DataType.BOOL
                or (left.type.is_exact and isinstance(right.value, float))
                or (left.type.is_number and isinstance(right.value, Decimal))
            ):
                right = right.converted(partial(compared, left.type))
            value = right.value
            if (
                left.type.is_number
                and isinstance(value, (int, Decimal))
                and _is_out_of_range(value, left.type)
            ):
                self.is_reusable &= not _has_placeholder(right.source)
                return self._compare_out_of_range(op, left, value)
            right = self._as_parameter(right, left.type)
            widens = left.type is DataType.DATE and right.type.is_timestamp
            if not widens and not is_comparable(left.type, right.type):
                shown = "" if isinstance(value, Unbound) else f" {value!r}, which is {describe(value)}"
                hint = conversion_hint(value, left.type) if isinstance(value, dt.datetime) else ""
                raise TypeMismatchError(
                    f"{_operand(expression)} is {left.type.value} and cannot be compared with{shown}"
                    + (hint or f"; pass a value of type {left.type.value}")
                )
        if left.type is not right.type and left.type in TEMPORAL and right.type in TEMPORAL:
            if left.type is DataType.DATE:
                left = _cast(left, right.type)
            else:
                right = _cast(right, left.type)
        return _apply(op, *map(self._canonical, _comparable(left, right)))

    def _compare_out_of_range(self, op: str, term: Term, value: int | Decimal) -> Term:
        """Bind a comparison with a number that no type can hold."""
        if op in ("=", "<>") and (term.type.is_exact or exact_float(value) is None):
            return _constant_truth(term, truth=op == "<>")
        if term.type.is_exact:
            # Rounding the bound down to the term's scale does not change which rows match.
            units = math.floor(Fraction(value) * 10**term.type.scale)
            if not (INT64_MIN <= units <= INT64_MAX if term.type.is_integer else abs(units) <= UNITS_MAX):
                return _constant_truth(term, truth=(value > 0) == (op in ("<", "<=")))
            op = "<=" if op in ("<", "<=") else ">"
            return self._compare_with_bound(op, term, literal_type(term.type), units)
        try:
            nearest = float(value)
        except OverflowError:
            nearest = float("inf") if value > 0 else float("-inf")
        # Compare with the nearest float; the direction of rounding decides whether it is included.
        exact = exact_float(value) is not None
        if not exact and nearest > value:
            op = "<" if op in ("<", "<=") else ">="
        elif not exact:
            op = "<=" if op in ("<", "<=") else ">"
        return self._compare_with_bound(op, term, DataType.FLOAT64, nearest)

    def _compare_with_bound(self, op: str, term: Term, kind: DataType, stored: int | float) -> Term:
        limit = self._parameter(kind, Literal(stored), stored, peer_type=term.type)
        return Apply(op, (term, limit), DataType.BOOL)


def _apply(op: str, *args: Term) -> Term:
    return Apply(op, args, result_type(op, tuple(arg.type for arg in args)))


def _cast(term: Term, target: DataType) -> Term:
    return Apply("cast", (term,), result_type("cast", (term.type,), target))


def _converted(term: Term, target: DataType) -> Term:
    return term if term.type is target else _cast(term, target)


def _without_widening(bound: Term | _Untyped) -> Term | _Untyped:
    """Drop casts to a wider integer, which change no comparison but would hide a key or an index."""
    while isinstance(bound, Apply) and bound.op == "cast" and bound.type.is_integer:
        source = bound.args[0]
        if not source.type.is_integer or INTEGER_RANGE[source.type][1] > INTEGER_RANGE[bound.type][1]:
            break
        bound = source
    return bound


def _is_implicit(source: DataType, target: DataType) -> bool:
    """Return whether the argument of a function plug-in converts without a cast."""
    if target.is_integer:
        return source.is_integer
    if target.is_numeric:
        return source.is_numeric
    return target.is_timestamp and source is DataType.DATE


def _is_long(value: int | Decimal) -> bool:
    return _is_out_of_range(value, VARDECIMAL)


def _is_wide(bound: Term | _Untyped) -> bool:
    if isinstance(bound, _Untyped):
        return isinstance(bound.value, Decimal) and _is_long(bound.value)
    return bound.type.is_wide_decimal


def _comparable(*terms: Term) -> tuple[Term, ...]:
    """Round decimals that are compared with a float to float64, so that 3.30 equals the mean of 3.30.

    The engine compares by exact value, and must continue to, because it replays logged statements.
    """
    if not any(term.type.is_float for term in terms):
        return terms
    return tuple(_cast(term, DataType.FLOAT64) if term.type.is_decimal else term for term in terms)


def _cast_string(target: DataType, value: Constant) -> Constant:
    """Parse a constant as INSERT does, since the engine's cast reads only numbers and ISO 8601."""
    from crescando.expressions.values.coercion import coerced

    is_iso = target in TEMPORAL and isinstance(value, str) and value[4:5] == value[7:8] == "-"
    result: Constant = value if is_iso and len(str(value)) >= 10 else coerced(value, target)
    return result


def _statement_time(now: Constant) -> Constant:
    """Return the start of the statement. Without a clock, as in the table API, `now` is that time."""
    started_s = CLOCK.get().statement_s
    return AssumedUtc.fromtimestamp(started_s, dt.UTC) if started_s else now


def _read_clock(reading: Callable[[dt.datetime], Constant], moment: Constant) -> Constant:
    assert isinstance(moment, dt.datetime)
    return reading(moment)


def _without_difference(left: Expr, right: Expr) -> tuple[Expr, Expr]:
    """Rewrite the sides of ``a - b > interval`` as those of ``a > b + interval``."""
    if isinstance(left, Call) and left.op == "-" and interval.parts_of(right):
        return left.args[0], left.args[1] + right
    if isinstance(right, Call) and right.op == "-" and interval.parts_of(left):
        return right.args[1] + left, right.args[0]
    return left, right


def _defers_to(left: _Untyped, right: _Untyped) -> bool:
    """Check whether, of two compared constants, the right one decides the type."""
    if isinstance(left.value, float):
        return isinstance(right.value, Decimal)
    return isinstance(right.value, dt.date) and (isinstance(left.value, str) or left.source is NOW)


def _has_placeholder(source: Any) -> bool:
    if isinstance(source, tuple):
        return any(isinstance(each, Placeholder) for each in source)
    return isinstance(source, Placeholder)


def _is_out_of_range(value: int | Decimal, peer_type: DataType) -> bool:
    """Return whether a number fits neither `peer_type` nor a type of its own."""
    if isinstance(value, int):
        return not INT64_MIN <= value <= INT64_MAX
    if peer_type.is_exact and units_of(value, peer_type.scale) is not None:
        return False
    scale = scale_of(value)
    return scale > DIGITS_MAX or units_of(value, scale) is None


def _constant_truth(term: Term, *, truth: bool) -> Term:
    return Apply("=" if truth else "<>", (term, term), DataType.BOOL)


def _has_type(constant: _Untyped) -> bool:
    return constant.value is not None and not isinstance(constant.value, Unbound)


def _is_sql_call(expression: Expr) -> TypeGuard[Call]:
    return isinstance(expression, Call) and expression.op.startswith(SQL)


def _is_unbound(bound: Term | _Untyped) -> bool:
    return isinstance(bound, _Untyped) and isinstance(bound.value, Unbound)


def _is_interval(bound: Term | _Untyped) -> bool:
    if isinstance(bound, _Untyped):
        return isinstance(bound.value, dt.timedelta)
    return bound.type is intervals.INTERVAL_TYPE


def _is_date(bound: Term | _Untyped) -> bool:
    if isinstance(bound, _Untyped):
        return type(bound.value) is dt.date
    return bound.type is DataType.DATE


def _is_naive(bound: Term | _Untyped) -> bool:
    """Return whether this is a datetime without a zone, which a function's result must then lack too."""
    return isinstance(bound, _Untyped) and isinstance(bound.value, dt.datetime) and not bound.value.tzinfo


def _operand(expression: Call) -> str:
    side = expression.args[0]
    return repr(expression.args[1] if isinstance(side, (Literal, Placeholder)) else side)


def _with_location(error: StatementError, expression: Expr) -> TypeMismatchError:
    """Add `expression` to a type error, unless it already names an inner expression."""
    text = str(error)
    return TypeMismatchError(
        text if " (in " in text else f"{text} (in {expression!r})", sqlstate=error.sqlstate
    )
