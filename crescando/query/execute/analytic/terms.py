"""Writes typed terms in DuckDB's SQL, with the semantics of the storage engine.

Invariants:

- The SQL of a term has exactly the type `sql_type` of the term's type.
- Equal terms have equal SQL, which is how DuckDB matches outputs with GROUP BY.
- An operator without an exact equivalent becomes a `Callback` into the engine's evaluator.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from decimal import Decimal
from functools import partial
from typing import Any, NamedTuple, TypeGuard

from crescando.catalog.datatypes.vardecimal import VARDECIMAL, pack, scale_of, unpack
from crescando.compute.expressions.python_values import python_value
from crescando.compute.expressions.wide_scalars import KEY_MAX, KEY_SCALE
from crescando.compute.functions import FUNCTIONS
from crescando.compute.statement.functions import TEMPORAL
from crescando.compute.statement.shape import Apply, ColumnRef, Parameter, Term
from crescando.engine.validate import columns_of
from crescando.errors import StatementError
from crescando.query.execute.analytic.lists import LIST_INPUTS
from crescando.query.execute.analytic.measuring import marked
from crescando.query.execute.analytic.routines import NAMES, RoutineCall
from crescando.query.typer import FLOAT_DIGITS as FLOAT_DIGITS
from crescando.schema import DIGITS_MAX, DataType
from crescando.sql.routines import Routine
from crescando.sql.tree import COMPARISON_SYMBOLS

SQL_MAX = 4 << 20
"""Characters of generated SQL. Operators that repeat an operand double it at each level of nesting."""

LIST_MAX = 32
"""A longer IN list is one parameter."""

_JUNCTION_MAX = 128
"""A longer AND or OR is hidden from DuckDB's optimizer, which takes quadratic time for its operands."""

_REPEATED_MAX = 512
"""COALESCE repeats a longer argument only after an error, because nesting multiplies the copies."""

_DIGESTS = "md5", "bytes_md5"
"""The native functions that return a string without copying their operands."""

_EQUIVALENTS = {
    "not": "(NOT {})",
    "is_null": "({} IS NULL)",
    "is_unknown": "({} IS NULL)",
    "is_true": "({} IS TRUE)",
    "is_false": "({} IS FALSE)",
}

_KEY_ENDS = {VARDECIMAL: -3, DataType("interval"): 10}
"""The last byte of a stored form that determines its value. The others hold only its spelling."""

_INFALLIBLE = {*_EQUIVALENTS, *COMPARISON_SYMBOLS, "and", "or", "in", "nullif"}


class Callback(NamedTuple):
    """An operator that DuckDB evaluates by calling the storage engine's evaluator."""

    op: str
    arguments: tuple[DataType, ...]
    result: DataType

    @property
    def name(self) -> str:
        """The name of the function in DuckDB."""
        return " ".join([self.op, *(kind.value for kind in (*self.arguments, self.result))])


class SplitDecimal(NamedTuple):
    """The SQL of a vardecimal as a number with `scale`, and of its own scale. Both are NULL if it is."""

    number: str
    own_scale: str
    scale: int


def sql_type(kind: DataType) -> str:
    """Return DuckDB's name for a type."""
    return kind.descriptor.duckdb


def bounded(sql: str) -> str:
    """Return generated SQL; raise `StatementError` if it is too long."""
    if len(sql) > SQL_MAX:
        raise StatementError(
            "the query is too complex; move nested expressions into WITH queries", sqlstate="54001"
        )
    return sql


def can_fail(term: Term) -> bool:
    """Check whether a term might raise an error that depends on the row."""
    if not isinstance(term, Apply) or _is_constant(term):
        return False
    is_safe = (
        term.op in _INFALLIBLE
        or (term.op in FUNCTIONS and not FUNCTIONS[term.op].can_fail)
        or (term.op in ("like", "ilike") and len(term.args) == 2)
        or (term.op == "coalesce" and not term.type.is_decimal)
        or (term.op == "cast" and term.args[0].type in TEMPORAL)
    )
    return not is_safe or any(map(can_fail, term.args))


def _holds(kind: DataType, other: DataType) -> bool:
    return kind.scale >= other.scale and kind.precision - kind.scale >= other.precision - other.scale


def _is_canonical(term: Term) -> TypeGuard[Apply]:
    return isinstance(term, Apply) and term.op == "canonical"


def _is_constant(term: Term) -> bool:
    return all(map(_is_constant, term.args)) if isinstance(term, Apply) else isinstance(term, Parameter)


class Bindings:
    """The parameters and callbacks that a statement's SQL refers to."""

    def __init__(self, *, uses_guards: bool = False) -> None:
        self.uses_guards = uses_guards
        """Whether to prevent the errors of unneeded operands even where that is expensive; see `guards`."""
        self.values: dict[str, Any] = {}
        self.callbacks: set[Callback] = set()
        self.routines: dict[Routine, RoutineCall] = {}
        self.grouped: dict[str, str] = {}
        """What replaces each group key outside aggregates, if any of them has several spellings."""
        self.splits: dict[str, Callable[[], SplitDecimal | None]] = {}
        """For the SQL of a vardecimal, what may compute it without callbacks."""
        self._names: dict[tuple[DataType, str], str] = {}
        self._zeros: dict[DataType, str] = {}
        """The name of the first zero of each float type."""

    def constant(self, kind: DataType, stored: Any) -> str:
        """Return the SQL for a physical value, or a tuple of them."""
        if stored is None:
            return f"CAST(NULL AS {sql_type(kind)})"
        name = self._names.setdefault((kind, repr(stored)), f"p{len(self._names)}")
        is_list = isinstance(stored, tuple)
        self.values[name] = [_bound(kind, each) for each in stored] if is_list else _bound(kind, stored)
        sql = f"CAST(${name} AS {sql_type(kind)}{'[]' * is_list})"
        # DuckDB merges expressions that differ only in the sign of a zero, but does not look into subqueries.
        is_other_zero = kind.is_float and stored == 0 and self._zeros.setdefault(kind, name) != name
        return f"(SELECT {sql})" if is_other_zero else sql

    def converted(self, sql: str, source: DataType, target: DataType) -> str:
        """Widen a value, if the types differ."""
        if sql_type(source) == sql_type(target):
            return sql
        if VARDECIMAL in (source, target):
            return self.call(Callback("cast", (source,), target), [sql])
        native = f"CAST({sql} AS {sql_type(target)})"
        if not (target.is_float and source.precision > FLOAT_DIGITS):
            return native
        # DuckDB rounds a longer decimal twice.
        exact = self.call(Callback("cast", (source,), target), [sql])
        if source.scale > DIGITS_MAX:
            return exact
        return f"CASE WHEN abs({native}) < 1e{FLOAT_DIGITS - source.scale} THEN {native} ELSE {exact} END"

    def call(self, callback: Callback, arguments: Iterable[str]) -> str:
        """Return the SQL that calls back into the engine's evaluator."""
        self.callbacks.add(callback)

        def write(operands: Iterable[str]) -> str:
            return f'"{callback.name}"({", ".join(operands)})'

        return marked(write, list(arguments), callback.arguments, are_lists=callback.op in LIST_INPUTS)

    def key(self, sql: str, kind: DataType) -> str:
        """Return what values are compared by, which need not be a value of their type."""
        if kind in _KEY_ENDS:
            return f"array_slice({sql}, 1, {_KEY_ENDS[kind]})"
        return self.canonical(sql, kind)

    def canonical(self, sql: str, kind: DataType) -> str:
        """Return the one spelling of all equal values."""
        return self.call(Callback("canonical", (kind,), kind), [sql]) if kind.descriptor.canonical else sql

    @contextmanager
    def grouping(self, grouped: dict[str, str]) -> Iterator[None]:
        """Set `grouped` for a block."""
        outer, self.grouped = self.grouped, grouped
        try:
            yield
        finally:
            self.grouped = outer

    def routine(self, routine: Routine, session: object, arguments: Sequence[str]) -> str:
        """Return the SQL that evaluates a routine."""
        if isinstance(routine.body, str):
            sql = routine.body.format(*arguments, all=", ".join(arguments))
        else:
            call = self.routines.setdefault(routine, RoutineCall(routine.body, session))
            strings = ", ".join(f"CAST({each} AS VARCHAR)" for each in arguments)
            sql = f'"{NAMES[routine.is_volatile]}"({self.constant(DataType.INT64, id(call))}, [{strings}])'
        return bounded(f"CAST({sql} AS {sql_type(routine.result)})")


def _bound(kind: DataType, stored: Any) -> Any:
    if stored is not None and kind.precision:
        return f"{python_value(kind, stored):f}"
    if stored is None or kind.is_textual or kind.is_integer or kind is DataType.BOOL:
        return stored
    # As a string, because DuckDB's Python binding gives NaN and the extreme dates special meanings.
    return str(python_value(DataType.TIMESTAMP_NTZ if kind.is_timestamp else kind, stored))


class TermWriter:
    """Writes the terms of one binder, given the SQL of its columns and the values of its parameters.

    `volatile` has the positions of the columns whose SQL has another value each time it is evaluated.
    """

    def __init__(
        self, bindings: Bindings, columns: Sequence[str], stored: Sequence[Any], volatile: Iterable[int] = ()
    ) -> None:
        self._bindings = bindings
        self._columns = columns
        self._stored = stored
        self._volatile = set(volatile)

    def write(self, term: Term, target: DataType | None = None) -> str:
        """Return a term's SQL, widened to `target` if given."""
        if isinstance(term, ColumnRef):
            sql = self._columns[term.column]
        elif isinstance(term, Parameter):
            sql = self._bindings.constant(term.type, self._stored[term.index])
        elif key := self._group_key(term):
            sql = key
        else:
            sql = bounded(self._equivalent(term) or self._callback(term))
            if term.type is VARDECIMAL and term.op in ("case", "coalesce"):
                self._bindings.splits[sql] = partial(self._split, term)
        sql = self._bindings.grouped.get(sql, sql)
        return self._bindings.converted(sql, term.type, target or term.type)

    def _group_key(self, term: Apply) -> str | None:
        """Return the SQL of a term that is a group key as a whole, whose operands must not be replaced."""
        if not self._bindings.grouped:
            return None
        with self._bindings.grouping({}):
            sql = self.write(term)
        return sql if sql in self._bindings.grouped else None

    def _split(self, term: Term) -> SplitDecimal | None:
        """Split a choice among sized decimals and constants, which is the usual argument of a sum."""
        if isinstance(term, Parameter) and term.type is VARDECIMAL:
            if (stored := self._stored[term.index]) is None:
                return SplitDecimal("NULL", "NULL", 0)
            value = unpack(stored)
            is_short = value.is_finite() and len(f"{value:f}") <= DIGITS_MAX
            return SplitDecimal(f"'{value:f}'", str(scale_of(value)), scale_of(value)) if is_short else None
        if (
            term.type.is_exact
            or 0 < term.type.precision <= 38 - DIGITS_MAX
            or (term.type.precision and isinstance(term, Apply) and term.op in ("+", "-", "*"))
        ):
            sql = self.write(term)
            return SplitDecimal(
                sql, f"CASE WHEN {sql} IS NOT NULL THEN {term.type.scale} END", term.type.scale
            )
        if (
            not isinstance(term, Apply)
            or term.type is not VARDECIMAL
            or term.op not in ("cast", "case", "coalesce")
        ):
            return None
        branches = (*term.args[1::2], term.args[-1]) if term.op == "case" else term.args
        parts = list(filter(None, map(self._split, branches)))
        if len(parts) < len(branches):
            return None
        scale = max(each.scale for each in parts)

        def chosen(values: list[str]) -> str:
            if term.op != "case":
                return self._coalesce(term, values)
            pairs = zip(term.args[:-1:2], values, strict=False)
            return (
                f"CASE {' '.join(f'WHEN {self.write(p)} THEN {x}' for p, x in pairs)} ELSE {values[-1]} END"
            )

        numbers = [f"CAST({each.number} AS DECIMAL(38,{scale}))" for each in parts]
        return SplitDecimal(chosen(numbers), chosen([each.own_scale for each in parts]), scale)

    def _callback(self, term: Apply) -> str:
        callback = Callback(term.op, tuple(arg.type for arg in term.args), term.type)
        return self._bindings.call(callback, map(self.write, term.args))

    def _equivalent(self, term: Apply) -> str | None:
        """Return native SQL with exactly the engine's result, or None if a callback is needed."""
        op, args, kind = term.op, term.args, term.type
        if op in COMPARISON_SYMBOLS:
            return self._comparison(term)
        if op in ("+", "-", "*", "%", "div"):
            return self._arithmetic(term)
        if op in ("and", "or"):
            return self._null_safe_equality(term) or self._junction(term)
        if op == "in":
            return self._membership(term)
        if op in ("greatest", "least", "neg") and kind.descriptor.canonical:
            return None
        if op in ("greatest", "least"):
            choices = [self.write(arg, kind) for arg in args]
            return marked(lambda operands: f"{op}({', '.join(operands)})", choices, [kind] * len(args))
        if op == "neg":
            return f"(- {self.write(args[0], kind)})"
        if op == "coalesce":
            return self._coalesce(term, [self.write(arg, kind) for arg in args])
        if op == "case":
            pairs = zip(args[:-1:2], args[1::2], strict=True)
            branches = " ".join(f"WHEN {self.write(p)} THEN {self.write(x, kind)}" for p, x in pairs)
            return f"CASE {branches} ELSE {self.write(args[-1], kind)} END"
        if op == "nullif":
            is_equal = self.write(Apply("=", args, DataType.BOOL))
            return f"CASE WHEN {is_equal} THEN NULL ELSE {self.write(args[0])} END"
        source = args[0].type
        if op in ("cast", "widen"):
            is_native = source is kind or source.is_integer or (source in TEMPORAL and kind in TEMPORAL)
            is_widened = source.precision and (kind is DataType.FLOAT64 or _holds(kind, source))
            return self.write(args[0], kind) if is_native or is_widened else None
        template = FUNCTIONS[op].duckdb if op in FUNCTIONS else _EQUIVALENTS.get(op)
        if callable(template):
            template = template([arg.type for arg in args])
        if template is None:
            return None
        written = list(map(self.write, args))

        def call(operands: Sequence[str]) -> str:
            return template.format(*operands, all=", ".join(operands), type=sql_type(kind))

        if kind.is_textual and op not in _DIGESTS:
            return marked(call, written, [arg.type for arg in args])
        return call(written)

    def _coalesce(self, term: Apply, values: Sequence[str]) -> str:
        """Write COALESCE, given the SQL of its arguments.

        DuckDB computes a repeated subexpression in advance for all rows, unless it is in a branch of CASE.
        The later arguments therefore get a CASE, whose condition is redundant but must not be constant.
        """
        first = next((n for n, each in enumerate(term.args) if not _is_constant(each)), 0)
        needed, later = values[: first + 1], values[first + 1 :]
        if self._bindings.uses_guards:
            is_guarded = not all(isinstance(each, Parameter) for each in term.args[first + 1 :])
        else:
            is_cheap = len(values[first]) <= _REPEATED_MAX and "SELECT " not in values[first]
            is_guarded = is_cheap and any(map(can_fail, term.args[first + 1 :]))
        if is_guarded:
            is_stable = self._volatile.isdisjoint(columns_of(term.args[first]))
            condition = f"({values[first]}) IS NULL" if is_stable else "random() >= 0"
            later = [f"CASE WHEN {condition} THEN coalesce({', '.join(later)}) END"]
        return f"coalesce({', '.join([*needed, *later])})"

    def _arithmetic(self, term: Apply) -> str | None:
        op, args, kind = term.op, term.args, term.type
        if kind.is_wide_decimal and (op == "%" or kind is VARDECIMAL):
            return None
        if kind.precision and op != "%":
            left, right = (f"CAST({self.write(arg)} AS DECIMAL(38,{arg.type.scale}))" for arg in args)
            return f"CAST({left} {op} {right} AS {sql_type(kind)})"
        if not kind.is_integer and all(arg.type.is_exact for arg in args):
            return None  # DuckDB would divide these decimals as floats.
        symbol = op if op != "div" else "/" if kind.is_float else "//"
        return f"({self.write(args[0], kind)} {symbol} {self.write(args[1], kind)})"

    def _comparison(self, term: Apply) -> str:
        kinds = [arg.type for arg in term.args]
        if numbers := self._compared_vardecimals(term):
            left, right = (self._bindings.key(each, VARDECIMAL) for each in numbers)
            return f"({left} {term.op} {right})"
        if kinds[0] is kinds[1] and kinds[0] in _KEY_ENDS and any(map(_is_canonical, term.args)):
            left, right = map(self._key, term.args)
            return f"({left} {term.op} {right})"
        target = DataType.FLOAT64 if any(kind.is_float for kind in kinds) else None
        left, right = (self.write(arg, target) for arg in term.args)
        plain = f"({left} {term.op} {right})"
        if target is None or not self._may_round(term.args):
            return plain
        # Numbers that are equal as floats may still differ by exact value.
        exact = self._callback(term)
        if term.op == "=":
            return f"({plain} AND {exact})"
        return f"CASE WHEN {left} = {right} THEN {exact} ELSE {plain} END"

    def _compared_vardecimals(self, term: Apply) -> list[str] | None:
        """Return the numbers that the binder compares through an integer, which would need a callback."""
        call, bound = term.args
        if not (isinstance(call, Apply) and isinstance(bound, Parameter) and bound.type.is_integer):
            return None
        if (key := self._stored[bound.index]) is None or any(x.type is not VARDECIMAL for x in call.args):
            return None
        if call.op == "numeric_compare" and key == 0:
            return list(map(self.write, call.args))
        if call.op == "numeric_key" and key % 2 == 0 and abs(key) < KEY_MAX:
            number = pack(Decimal(f"{key // 2}e-{KEY_SCALE}"))
            return [self.write(call.args[0]), self._bindings.constant(VARDECIMAL, number)]
        return None

    def _key(self, term: Term) -> str:
        spelled = term.args[0] if _is_canonical(term) else term
        return self._bindings.key(self.write(spelled), term.type)

    def _may_round(self, args: Sequence[Term]) -> bool:
        constants = [self._stored[arg.index] or 0 for arg in args if isinstance(arg, Parameter)]
        return any(arg.type is DataType.INT64 for arg in args) and all(abs(x) >= 1 << 53 for x in constants)

    def _null_safe_equality(self, term: Apply) -> str | None:
        """Restore IS NOT DISTINCT FROM, which DuckDB can use as the key of a hash join."""
        match term:
            case Apply("or", (Apply("is_true", (Apply("=", (a, b)),)), Apply("and", tests))):
                nulls = tuple(Apply("is_null", (each,), DataType.BOOL) for each in (a, b))
                if a.type is b.type and tuple(tests) == nulls:
                    return f"({self.write(a)} IS NOT DISTINCT FROM {self.write(b)})"
        return None

    def _junction(self, term: Apply) -> str:
        """Write AND or OR so that a guard protects its neighbours, as in ``a / b > 1 AND b <> 0``."""
        word = f" {term.op.upper()} "
        safe = word.join(self.write(arg) for arg in term.args if not can_fail(arg))
        risky = word.join(self.write(arg) for arg in term.args if can_fail(arg))
        if not safe or not risky:
            return (
                f"coalesce({safe or risky}, NULL)" if len(term.args) > _JUNCTION_MAX else f"({safe or risky})"
            )
        decisive = term.op == "or"
        return f"CASE WHEN ({safe}) IS {decisive} THEN {decisive} ELSE {safe}{word}{risky} END"

    def _membership(self, term: Apply) -> str:
        tested, listed = term.args
        assert isinstance(listed, Parameter)
        sql, values = self.write(tested, listed.type), self._stored[listed.index]
        if values and self._bindings.uses_guards and can_fail(tested):
            # DuckDB runs IN as a join, which evaluates the operand even in a branch that is not taken.
            found = f"list_contains({self._bindings.constant(listed.type, values)}, {sql})"
            return f"({found} OR NULL)" if None in values else found
        if not 0 < len(values) <= LIST_MAX:
            return f"({sql} IN (SELECT unnest({self._bindings.constant(listed.type, values)})))"
        return f"({sql} IN ({', '.join(self._bindings.constant(listed.type, each) for each in values)}))"
