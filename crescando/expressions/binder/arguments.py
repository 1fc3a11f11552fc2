"""Converts the arguments of `Table` methods to templates, which are statements before binding.

A string that equals one of the column `names` means that column, and any other is SQL; the parser is imported
only if it is more than a name. In a SET mapping, a string is a constant. Each ``?`` is numbered as it would
be in the equivalent statement: output columns, then SET, then WHERE.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from copy import replace
from typing import Any

import numpy as np

from crescando.compute.statement.shape import Kind
from crescando.errors import PredicateError
from crescando.expressions.binder.bind import Binder
from crescando.expressions.binder.template import AggregateCall, Params, ReturnedColumn, Template
from crescando.expressions.expression import (
    Aliased,
    ColumnName,
    Expr,
    Identifier,
    Literal,
    Operand,
    Ordering,
    lit,
    resolve,
)
from crescando.expressions.lists import split_list
from crescando.expressions.parameters import placeholders
from crescando.schema import TableSchema
from crescando.sql.constant import INT64_MAX

ExpressionLike = Expr | str
"""An expression, a column name or an SQL string."""

Where = Expr | str | None
"""A predicate; None selects every row."""

Columns = Sequence[ExpressionLike] | ExpressionLike | None
"""Output columns; None selects all columns."""

SetList = Mapping[str, Operand] | str
"""Assignments: a mapping from column to expression or constant, or an SQL SET list."""

Returning = Sequence[str] | str | None
"""Columns that a write returns, such as ``"id"``, ``"old.price"``, ``"new.price"``; ``"*"`` is all."""

OrderBy = Sequence[ExpressionLike | Ordering | int] | ExpressionLike | Ordering | int | None

Names = Sequence[str]

_QUOTED = re.compile(r"""("[^"]*"|'[^']*')""")
_DIRECTION = re.compile(r"(?<=\S)(?:\s++(asc|desc))?(?:\s++nulls\s++(first|last))?\Z", re.IGNORECASE)


def expr(text: str, params: Params = ()) -> Expr:
    """Parse an SQL expression: ``expr("dep_delay + ?", (5,))``.

    Parameters
    ----------
    text : str
        The SQL expression.
    params : sequence or mapping
        Values for all its ``?`` or ``:name`` parameters.

    Raises
    ------
    PredicateError
        If the syntax is invalid or the values do not match the parameters.
    """
    from crescando.expressions.parser import substitute
    from crescando.expressions.strings import parse_string

    return substitute(parse_string(text), params)


def expression_of(value: ExpressionLike, first_positional: int = 0, names: Names = ()) -> Expr:
    """Convert a column name, SQL string or expression to an expression, or raise `PredicateError`."""
    if isinstance(value, Expr):
        return value
    if not isinstance(value, str):
        raise PredicateError(f"expected a column name, an SQL string or an expression, not {value!r}")
    if value in names:
        return ColumnName(value)
    if value.isidentifier():
        return Identifier(value)
    from crescando.expressions.strings import parse_string

    try:
        return parse_string(value, first_positional)
    except PredicateError as error:
        raise _with_quoting_hint(error, names) from None


def read_template(columns: Columns, where: Where, names: Names = ()) -> Template:
    """Return the template of a SELECT."""
    outputs = _outputs(columns, names)
    if columns is not None and not outputs:
        raise PredicateError("a read needs at least one column; pass None for all columns")
    return Template(Kind.READ, predicate_of(where, _n_positional(outputs), names), outputs)


def distinct_template(columns: Columns, where: Where, schema: TableSchema) -> Template:
    """Return the template of a SELECT DISTINCT, which groups by every output column."""
    template = read_template(columns, where, schema.column_names)
    outputs = template.outputs or tuple((name, ColumnName(name)) for name in schema.column_names)
    return Template(Kind.READ, template.where, group_by=outputs)


def aggregate_template(
    where: Where, aggregates: Mapping[str, AggregateCall], group_by: Columns = None, names: Names = ()
) -> Template:
    """Return an aggregate query's template."""
    keys = _outputs(group_by, names)
    for name, term in keys:
        if isinstance(term, Literal) and type(term.value) is int and name.strip(" ()+").isdigit():
            raise PredicateError(
                f"group_by takes no output positions such as {name}; name a column or an expression",
                sqlstate="42P10",
            )
    if not aggregates and not keys:
        raise PredicateError("name at least one aggregate, such as n=agg.count()")
    for name, aggregate in aggregates.items():
        if not isinstance(aggregate, AggregateCall):
            raise PredicateError(f"{name} is not an aggregate; write {name}=agg.sum(...), for example")
    _check_unique([*(name for name, _ in keys), *aggregates], "output column")
    where = predicate_of(where, _n_positional(keys), names)
    calls = tuple((name, _aggregate(call, names)) for name, call in aggregates.items())
    return Template(Kind.READ, where, aggregates=calls, group_by=keys)


def update_template(
    where: Where, assignments: SetList, returning: tuple[ReturnedColumn, ...] = (), names: Names = ()
) -> Template:
    """Return the template of an UPDATE."""
    if isinstance(assignments, str):
        from crescando.expressions.strings import parse_assignments

        try:
            listed = parse_assignments(assignments, names)
        except PredicateError as error:
            raise _with_quoting_hint(error, names) from None
    elif isinstance(assignments, Mapping):
        listed = tuple((name, lit(value)) for name, value in assignments.items())
    else:
        raise PredicateError(
            f"set must be a dict of columns and values or an SQL string, not {assignments!r}"
        )
    if not listed:
        raise PredicateError("an update must assign at least one column")
    _check_unique([name for name, _ in listed], "assigned column")
    where = predicate_of(where, _n_positional(listed), names)
    return Template(Kind.UPDATE, where, assignments=listed, returning=returning)


def delete_template(where: Where, returning: tuple[ReturnedColumn, ...] = (), names: Names = ()) -> Template:
    """Return the template of a DELETE."""
    return Template(Kind.DELETE, predicate_of(where, 0, names), returning=returning)


def returning_of(returning: Returning, schema: TableSchema, *, is_delete: bool) -> tuple[ReturnedColumn, ...]:
    """Resolve the columns that a write returns, each optionally prefixed with ``old.`` or ``new.``.

    A plain name means the value after the write, or before a delete.
    """
    if returning is None:
        return ()
    names = schema.column_names
    found: list[ReturnedColumn] = []
    for item in _items(returning, names):
        if not isinstance(item, str):
            raise PredicateError(f"returning takes names of columns, such as 'old.price', not {item!r}")
        prefix = item[:4].lower()
        if item in names or prefix not in ("old.", "new."):
            prefix = ""
        name = item[len(prefix) :]
        if name in names:
            columns: Names = [name]
        elif name == "*":
            columns = names
        elif name.startswith('"') and name.endswith('"'):
            columns = [name[1:-1].replace('""', '"')]
        else:
            columns = [resolve(Identifier(name), names)]
        is_before = prefix == "old." if prefix else is_delete
        found += (ReturnedColumn(prefix + each, schema.column(each).name, is_before) for each in columns)
    if not found:
        raise PredicateError("returning needs at least one column; pass None to return nothing")
    _check_unique([each.name for each in found], "returned column")
    return tuple(found)


def predicate_of(where: Where, first_positional: int = 0, names: Names = ()) -> Expr | None:
    """Convert a WHERE argument to an expression; None selects every row."""
    if where is None:
        return None
    if isinstance(where, bool):
        raise PredicateError(
            f"the predicate is {where}, not an expression: was a comparison evaluated by Python, "
            "for example by 'and', 'in' or a column's name instead of col(name)?"
        )
    if isinstance(where, str) and where.lower() in ("true", "false") and where not in names:
        return lit(where.lower() == "true")
    return expression_of(where, first_positional, names)


def having_of(having: Where, names: Names) -> Expr | None:
    """Convert a HAVING argument to an expression over output columns; None keeps every group."""
    found = predicate_of(having, 0, names)
    if found is not None and placeholders([found]):
        raise PredicateError("having takes no parameters; use literals instead")
    return found


def orderings_of(order_by: OrderBy, outputs: Names, columns: Names = ()) -> tuple[Ordering, ...]:
    """Return ORDER BY items, with ordinals and names resolved against `outputs`, then table `columns`."""
    if order_by is None:
        return ()
    names = (*outputs, *columns)
    orderings = tuple(_ordering(item, outputs, names) for item in _items(order_by, names))
    if placeholders(ordering.term for ordering in orderings):
        raise PredicateError("order_by takes no parameters")
    return orderings


def with_sort_keys(
    template: Template, orderings: Sequence[Ordering], schema: TableSchema
) -> tuple[Template, tuple[tuple[int, bool], ...]]:
    """Append a read's sort keys to its outputs, unless present, with the primary key as the tie-breaker.

    Return the new template and an (output index, is descending) pair per key.
    """
    outputs = list(template.outputs or ((name, ColumnName(name)) for name in schema.column_names))
    terms = dict(outputs)
    indexes = {term.name: index for index, (_, term) in enumerate(outputs) if isinstance(term, ColumnName)}
    order: list[tuple[int, bool]] = []

    def add(name: str, term: Expr, is_descending: bool) -> None:
        index = indexes.get(term.name) if isinstance(term, ColumnName) else None
        if index is None:
            index = len(outputs)
            while name in terms:
                name += "_"
            outputs.append((name, term))
        order.append((index, is_descending))

    for ordering in orderings:
        term = ordering.term
        # A name that stands for an output column means that column, as in SQL.
        if isinstance(term, ColumnName):
            term = terms.get(term.name, term)
        keys = ordering.sort_keys(Binder(schema, {}).comparison_key(term))
        # A single key sorts faster, and can follow an index.
        for key, is_descending in keys[-1:] if _is_required(term, schema) else keys:
            add(f"order by {len(order)}", key, is_descending)
    for name in schema.unique_key:
        add(f"key {name}", ColumnName(name), False)
    return replace(template, outputs=tuple(outputs)), tuple(order)


def _is_required(term: Expr, schema: TableSchema) -> bool:
    if (
        not isinstance(term, ColumnName)
        or (name := resolve(term, schema.column_names)) not in schema.column_names
    ):
        return False
    return not schema.column(name).nullable


def limit_of(limit: int | None, offset: int) -> Expr | None:
    """Validate LIMIT and OFFSET, and return their sum: the rows to request from each storage process."""
    for name, number in (("limit", limit), ("offset", offset)):
        if number is not None and (
            isinstance(number, bool) or not isinstance(number, int | np.integer) or number < 0
        ):
            raise PredicateError(f"{name} must be a non-negative number of rows, not {number!r}")
    return None if limit is None else lit(min(int(limit) + int(offset), INT64_MAX))


def _with_quoting_hint(error: PredicateError, names: Names) -> PredicateError:
    """Add a hint to a syntax error if its SQL has an unquoted column name that needs quotes."""
    unquoted = _QUOTED.sub("\0", error.text)
    # An END that closes a CASE is not a column named end.
    if n_cases := len(re.findall(r"(?i)\bcase\b", unquoted)):
        unquoted = re.sub(r"(?i)\bend\b", "", unquoted, count=n_cases)
    for name in sorted((name for name in names if name in unquoted), key=len, reverse=True):
        if re.search(rf"(?<!\w){re.escape(name)}(?!\w)", unquoted) and _needs_quotes(name):
            escaped = name.replace('"', '""')
            message = f'{error.message} (to refer to column {name!r}, double-quote it: "{escaped}")'
            return PredicateError(message, error.text, error.position, error.sqlstate)
    return error


def _needs_quotes(name: str) -> bool:
    from crescando.expressions.parser import parse_where

    try:
        parse_where(name)
    except PredicateError:
        return True
    return False


def _items(argument: Any, names: Names) -> Iterator[Any]:
    """Yield the items of a list argument, splitting strings at commas outside quotes and parentheses."""
    for item in [argument] if isinstance(argument, (Expr, str, Ordering, int)) else argument:
        if not isinstance(item, str) or "," not in item or item in names:
            yield item
            continue
        parts = [part for _, part in split_list(item)]
        yield from map(str.strip, parts) if parts[1:] else parts


def _outputs(columns: Columns, names: Names) -> tuple[tuple[str, Expr], ...]:
    outputs: list[tuple[str, Expr]] = []
    for column in () if columns is None else _items(columns, names):
        if isinstance(column, str) and column in names:
            outputs.append((column, ColumnName(column)))
        elif isinstance(column, str) and column.strip() == "*":
            outputs += ((name, ColumnName(name)) for name in names)
        else:
            outputs.append(_output(column, _n_positional(outputs), names))
    _check_unique([name for name, _ in outputs], "output column")
    return tuple(outputs)


def _ordering(item: ExpressionLike | Ordering | int, outputs: Names, names: Names) -> Ordering:
    if isinstance(item, Ordering):
        return item
    direction = nulls = ""
    if isinstance(item, str) and item not in names:
        item = item.strip()
        if found := _DIRECTION.search(item):
            item = item[: found.start()]
            direction, nulls = (word.lower() for word in found.groups(""))
        if item not in names and re.fullmatch(r"-?[0-9]{1,100}", item):
            item = int(item)
    if isinstance(item, int):
        if isinstance(item, bool) or not 1 <= item <= len(outputs):
            raise PredicateError(
                f"ORDER BY position {item} is not an output column; use 1 to {len(outputs)}", sqlstate="42P10"
            )
        item = outputs[item - 1]
    term = expression_of(item, 0, names)
    if isinstance(term, Identifier) and term.name not in names:
        term = Identifier(resolve(term, outputs))
    return Ordering(term, direction == "desc", nulls == "first" if nulls else None)


def _output(column: ExpressionLike, first_positional: int, names: Names) -> tuple[str, Expr]:
    if isinstance(column, str) and not column.isidentifier():
        from crescando.expressions.strings import parse_output

        try:
            name, term = parse_output(column, first_positional)
        except PredicateError as error:
            raise _with_quoting_hint(error, names) from None
        is_bare = name == column and not column.lstrip().startswith(("(", "+"))
        return resolve(term, names) if is_bare and isinstance(term, ColumnName) else name, term
    term = expression_of(column)
    if isinstance(term, Aliased):
        return term.name, term.term
    return resolve(term, names) if isinstance(term, ColumnName) else repr(term), term


def _aggregate(call: AggregateCall, names: Names) -> AggregateCall:
    if call.source is None or call.source in names:
        return call
    is_star = call.function == "count" and call.source == "*"
    return AggregateCall(call.function, None if is_star else expression_of(call.source, 0, names))


def _n_positional(named: Sequence[tuple[str, Expr]]) -> int:
    return sum(isinstance(key, int) for key in placeholders(term for _, term in named))


def _check_unique(names: Sequence[str], what: str) -> None:
    for name in names:
        if names.count(name) > 1:
            raise PredicateError(f"the {what} {name!r} is named twice", sqlstate="42701")
