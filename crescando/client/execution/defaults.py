"""The values of omitted columns: defaults, which the client evaluates, and identity values."""

import re
from collections.abc import Mapping
from functools import lru_cache

import numpy as np
from msgspec.structs import replace

from crescando.catalog.sequences import (
    check_options,
    check_within,
    counter_key,
    sequences_in,
    with_calls_as_columns,
)
from crescando.client.data.intake import TypedRows
from crescando.client.data.sources import is_generated
from crescando.client.execution.backend import Backend
from crescando.client.execution.claims import furthest_in
from crescando.client.execution.clauses import RowEvaluator
from crescando.client.execution.current_values import CurrentValues
from crescando.client.execution.sequences import values_in_turn
from crescando.client.futures.waiting import Steps
from crescando.common.dates import dt
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.expressions.python_values import python_values
from crescando.compute.statement.shape import Column
from crescando.errors import (
    CrescandoError,
    NotSupportedError,
    SpecError,
    StatementError,
    TableChangedError,
    TypeMismatchError,
)
from crescando.expressions.binder.generated import generated_error
from crescando.expressions.draws import has_draws
from crescando.expressions.expression import (
    CLOCKS,
    Call,
    ColumnName,
    Expr,
    Identifier,
    InList,
    Literal,
    Placeholder,
    call,
    with_children,
)
from crescando.expressions.parameters import NOW
from crescando.expressions.parser import parse_where
from crescando.expressions.plugin_calls import refuse_plugins
from crescando.expressions.values.coercion import coerced, coerced_column
from crescando.expressions.values.columns import (
    check_nullable,
    column_from_list,
    concatenate,
    null_column,
    take,
)
from crescando.expressions.values.fitting import fitted_column
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.sql.clock import CLOCK, LATER_CLOCKS, current_time
from crescando.sql.constant import INTEGER_RANGE
from crescando.sql.lexicon import STRING
from crescando.sql.reader_zone import with_zone

_NOW = re.compile(r"(?i)[\s(]*(?:current_timestamp|now\s*\(|datetime\s*\(\s*'now')[\s)]*")
_LATER_CLOCK = re.compile(rf"{STRING}|\b({'|'.join(LATER_CLOCKS)})\(\)")


def check_default(column: ColumnDef) -> None:
    """Raise `SpecError` unless a column's default or identity yields values of its type."""
    identity, subject = column.identity, f"column {column.name!r}"
    if identity is None or not column.has_sequence:
        try:
            if names := sequences_in(column.default):
                _of_numbers(column, [[] for _ in names])
            elif column.default:
                _default(column, current_time())
        except CrescandoError as error:
            if error.sqlstate == "0A000" and sequences_in(column.default):
                raise
            raise SpecError(f"the default of {subject}, {column.default:.200}, is invalid: {error}") from None
        return
    if column.default:
        raise SpecError(f"{subject} has both a default and an identity; remove one")
    if not column.type.is_integer:
        raise SpecError(
            f"identity {subject} must have an integer type, not {column.type.value}", sqlstate="22023"
        )
    low, high = INTEGER_RANGE[column.type]
    if not identity.step or not all(
        type(x) is int and low <= x <= high for x in (identity.start, identity.step)
    ):
        raise SpecError(
            f"the start and step of identity {subject} must fit {column.type.value}, "
            "and the step cannot be 0",
            sqlstate="22023",
        )
    if (identity.minimum, identity.maximum, identity.cycles, identity.cache) != (None, None, False, 1):
        check_options(identity, column.type)


def default_expression(column: ColumnDef) -> Expr:
    """Return the expression that ``SET column = DEFAULT`` assigns."""
    if column.identity is not None or needs_sequence(column):
        raise NotSupportedError(
            f"column {column.name!r} uses a sequence and cannot be set to DEFAULT here; use UPDATE"
        )
    return _parsed(column.default, column.type, CLOCK.get().zone)[0]


def default_column(column: ColumnDef, n: int, now: dt.datetime | None = None) -> Column:
    """Return a column's default for `n` rows at the time `now`. If that is NULL, the column must allow it."""
    values = _default(column, now or current_time(), n)
    return (
        check_nullable(values, column)
        if values.valid is None or values.valid.any()
        else null_column(column, n)
    )


def with_defaults(
    schema: TableSchema,
    rows: TypedRows,
    now: dt.datetime | None = None,
    *,
    keys_only: bool = False,
    numbered: Mapping[str, Column] | None = None,
) -> TypedRows:
    """Return rows with the defaults of what they omit, and NULL for identity values; see `with_identity`.

    An upsert passes `keys_only`, since its other defaults apply only to the rows that prove to be new.
    `numbered` is the result of `sequence_defaults`.
    """
    now, n = now or current_time(), rows.n_rows
    given = {each.name: values for each, values in zip(rows.definitions, rows.columns, strict=True)}
    omitted = dict(rows.omitted)
    for column in (each for each in schema.columns if not each.generated):
        name = column.name
        if needs_sequence(column) and (is_omitted := _omissions(schema, rows, column, keys_only)) is not None:
            if not numbered or name not in numbered:
                raise TableChangedError(f"the default of column {name!r} has changed; retry")
            both = concatenate(
                [
                    given[name] if name in given else null_column(replace(column, nullable=True), n),
                    numbered[name],
                ]
            )
            sources = np.where(is_omitted, n + np.cumsum(is_omitted) - 1, np.arange(n))
            given[name], omitted[name] = check_nullable(take(both, sources), column), is_omitted
        elif name in omitted and name in given and column.identity is None:
            both = concatenate([given[name], _default(column, now, n)])
            given[name] = check_nullable(take(both, np.arange(n) + n * omitted[name]), column)
        elif name not in given and is_generated(column) and (name in schema.naming_columns or not keys_only):
            given[name] = placeholders(column, n) if column.identity else default_column(column, n, now)
            omitted[name] = np.ones(n, np.bool_)
        if name in omitted and name in given:
            given[name] = fitted_column(schema.name, column, given[name])
    definitions = tuple(each for each in schema.columns if each.name in given)
    return TypedRows(n, definitions, tuple(given[each.name] for each in definitions), omitted)


def needs_sequence(column: ColumnDef) -> bool:
    """Return whether a column's default calls ``nextval`` and is not served by an identity."""
    return bool(column.default and column.identity is None and _sequences_in(column.default))


_sequences_in = lru_cache(maxsize=4096)(sequences_in)


def _omissions(schema: TableSchema, rows: TypedRows, column: ColumnDef, keys_only: bool) -> np.ndarray | None:
    """Mark the rows that take a column's default."""
    if any(each.name == column.name for each in rows.definitions):
        return rows.omitted.get(column.name)
    return None if keys_only and column.name not in schema.naming_columns else np.ones(rows.n_rows, np.bool_)


def omitted_counts(schema: TableSchema, rows: TypedRows, *, keys_only: bool = False) -> dict[ColumnDef, int]:
    """Return the argument of `sequence_defaults` for some rows."""
    marks = ((x, _omissions(schema, rows, x, keys_only)) for x in filter(needs_sequence, schema.columns))
    return {column: int(each.sum()) for column, each in marks if each is not None}


def sequence_defaults(
    backend: Backend,
    counts: Mapping[ColumnDef, int],
    current: CurrentValues | None = None,
    *,
    waits: bool = True,
) -> Steps[dict[str, Column]]:
    """Evaluate each default that `needs_sequence` a number of times. The holder of a lock must not wait."""
    calls = [(name, n) for column, n in counts.items() for name in _sequences_in(column.default)]
    taken = iter((yield from values_in_turn(backend, calls, current, waits=waits)))
    return {
        each.name: _of_numbers(each, [next(taken) for _ in _sequences_in(each.default)]) for each in counts
    }


def _of_numbers(column: ColumnDef, numbers: list[list[int]]) -> Column:
    """Evaluate a default, given the results of each of its calls of ``nextval``."""
    results = [Column(DataType.INT64, np.array(each, np.int64)) for each in numbers]
    rows = RowEvaluator(list(map(str, range(len(numbers)))), results, "DEFAULT", {NOW.key: current_time()})
    zone = CLOCK.get().zone
    expression = _expression(with_calls_as_columns(column.default), zone)
    return rows.compute(_at_local_time(expression, column.type, zone).engine_cast(column.type))


def check_not_supplied(schema: TableSchema, rows: TypedRows, overrides_identity: bool = False) -> None:
    """Raise `StatementError` if rows have a value for a GENERATED ALWAYS column."""
    for column, values in zip(rows.definitions, rows.columns, strict=True):
        is_always = column.identity is not None and column.identity.is_always and not overrides_identity
        if (is_always or column.generated) and rows.n_rows and (values.valid is None or values.valid.any()):
            raise supplied_error(schema, column) if is_always else generated_error(schema, column.name)


def supplied_error(schema: TableSchema, column: ColumnDef) -> StatementError:
    """Return the error for a value of a GENERATED ALWAYS column."""
    return StatementError(
        f"column {column.name!r} of table {schema.name!r} is GENERATED ALWAYS and cannot take a value; "
        "omit it, or use INSERT with OVERRIDING SYSTEM VALUE",
        sqlstate="428C9",
    )


def _default(column: ColumnDef, now: dt.datetime, n: int = 1) -> Column:
    expression, constant = _parsed(column.default, column.type, CLOCK.get().zone)
    if n and constant is None and has_draws(expression):
        return _evaluated(expression, column.type, now, n)
    one = _evaluated(expression, column.type, now) if constant is None else constant
    return take(one, np.zeros(n, np.int64))


@lru_cache(maxsize=4096)
def _parsed(default: str, kind: DataType, zone: str) -> tuple[Expr, Column | None]:
    """Return a default as an expression of type `kind` and, if it is constant, its value."""
    if _NOW.fullmatch(default):
        # SQLite schemas keep times in strings, in UTC and to the second.
        default = "left(CAST(now() AS text), 19)" if kind is DataType.STRING else "now()"
    expression = _expression(default or "NULL", zone)
    if _reads_clock(expression) or has_draws(expression):
        return _at_local_time(expression, kind, zone).engine_cast(kind), None
    try:
        value = _evaluated(expression, kind, None)
    except TypeMismatchError:
        value = _evaluated(expression.engine_cast(kind), kind, None)
    return Literal(python_values(value)[0]), value


def _expression(default: str, zone: str) -> Expr:
    """Parse a default for a writer in a zone. The parser lacks `LATER_CLOCKS`, so they pass as parameters."""

    def with_clocks(part: Expr) -> Expr:
        if isinstance(part, Placeholder) and part.key in LATER_CLOCKS:
            return call(str(part.key))
        return with_children(part, with_clocks)

    sql = _LATER_CLOCK.sub(lambda found: f":{found[1]}" if found[1] else found[0], default)
    expression = parse_where(with_zone(sql, zone))
    refuse_plugins(expression, "a default")
    return expression if sql == default else with_clocks(expression)


def _at_local_time(default: Expr, kind: DataType, zone: str) -> Expr:
    """Apply the writer's zone to a default that is just the clock, and to CURRENT_DATE in any other."""
    definition = Literal("UTC")
    if zone:
        from crescando.sql.postgres import zones

        definition = Literal(zones.definition(zone))
    local = call("to_local", call("current_timestamp"), definition)

    def localized(part: Expr) -> Expr:
        return (
            local.engine_cast(DataType.DATE)
            if _clock_name(part) == "current_date"
            else with_children(part, localized)
        )

    match _clock_name(default), kind.value:
        case "current_timestamp", "time":
            return call("time_of_day", local)
        case "current_timestamp", "date" | "timestamp_ntz" if zone:
            return local
        case "current_date", "timestamp" if zone:
            return call("from_local", call("trunc_day", local), definition)
    return localized(default) if zone else default


def _clock_name(expression: Expr) -> str:
    if isinstance(expression, Identifier):
        return expression.name.lower()
    return expression.op if isinstance(expression, Call) else ""


def _reads_clock(expression: Expr) -> bool:
    if isinstance(expression, Identifier) and expression.name.lower() in CLOCKS:
        return True
    if isinstance(expression, ColumnName | Placeholder):
        raise SpecError("it cannot refer to columns or parameters; write strings in single quotes")
    if isinstance(expression, InList):
        return _reads_clock(expression.term)
    return isinstance(expression, Call) and any(
        [expression.op in (*CLOCKS, *LATER_CLOCKS), *map(_reads_clock, expression.args)]
    )


def _evaluated(expression: Expr, kind: DataType, now: dt.datetime | None, n: int = 1) -> Column:
    if isinstance(expression, Literal):
        return column_from_list([coerced(expression.value, kind)], ColumnDef("default", kind))
    rows = (Column(DataType.BOOL, np.ones(n, np.bool_)),)
    computed = RowEvaluator([""], rows, "DEFAULT", {NOW.key: now}).compute(expression)
    return coerced_column(computed, ColumnDef("default", kind))


def filled(values: Column, new: range) -> Column:
    """Return a column with new identity values in place of its NULLs."""
    if values.valid is None:
        return values
    numbers = values.values.copy()
    if new:
        numbers[~values.valid] = new.start + np.arange(len(new)) * new.step
    return Column(values.type, numbers)


def with_identity(backend: Backend, schema: TableSchema, column: ColumnDef, values: Column) -> Steps[Column]:
    """Return an identity column with a new value for each NULL; the counter passes the others for good."""
    if not len(values):
        return values
    return (yield from generated_after(backend, schema, column, values, furthest_in(column, values)))


def generated_after(
    backend: Backend, schema: TableSchema, column: ColumnDef, values: Column, beyond: int | None
) -> Steps[Column]:
    """Return an identity column with a new value, which follows `beyond`, for each NULL."""
    n = 0 if values.valid is None else len(values) - int(np.count_nonzero(values.valid))
    yield (reserved := backend.sequences.take_values(schema, column, n, beyond, is_exact=False))
    return filled(values, reserved.result())


def placeholders(column: ColumnDef, n: int) -> Column:
    """Return `n` NULLs, even if the column is NOT NULL."""
    return Column(column.type, np.zeros(n, PHYSICAL[column.type]), np.zeros(n, np.bool_))


def next_value(backend: Backend, schema: TableSchema, column: ColumnDef) -> Steps[int]:
    """Return the value with which an identity column continues."""
    assert column.identity is not None
    yield (fetched := backend.sequences.counter_states())
    last, is_called = fetched.result().get(counter_key(schema, column), (column.identity.start, False))
    return last + column.identity.step * is_called


def restart(
    backend: Backend, schema: TableSchema, column: ColumnDef, value: int | None = None
) -> Steps[None]:
    """Make an identity column continue with `value`, by default its start."""
    if column.identity is None:
        raise SpecError(
            f"column {column.name!r} of table {schema.name!r} is not an identity column", sqlstate="55000"
        )
    last = (column.identity.start if value is None else value) - column.identity.step
    low, high = INTEGER_RANGE[column.type]
    if not (low <= last <= high or low <= last + column.identity.step <= high):
        raise SpecError(
            f"identity column {column.name!r} is {column.type.value} and cannot restart at {value}",
            sqlstate="22023",
        )
    first = last + column.identity.step
    if column.identity.minimum is not None or column.identity.maximum is not None:
        check_within("RESTART", first, column.identity, column.type)
    state = (first, False) if low <= first <= high else (last, True)
    yield (done := backend.sequences.set_last_value(schema.shared_id, column.id, *state))
    done.result()
