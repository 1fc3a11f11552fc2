"""Derives the names and types of a statement's outputs without executing it or reading any row."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from crescando.client.execution.dispatcher import Catalog
from crescando.errors import StatementError
from crescando.query.analytic.compiler import QueryCompiler
from crescando.query.analytic.fields import CompiledField
from crescando.query.inference import list_keys, sample
from crescando.query.logical.binder import QueryBinder, bind
from crescando.query.logical.plan import Query
from crescando.schema import ColumnDef, DataType
from crescando.sql.tree import DEFINITIONS, WRITES, Node, Parsed

ParameterTypes = Sequence[DataType | None] | Mapping[str, DataType | None]


def describe(
    parsed: Parsed, catalog: Catalog, parameter_types: Mapping[int | str, DataType] | None = None
) -> tuple[ColumnDef, ...]:
    """Return the columns that a statement returns; none for DDL, or a write without RETURNING.

    A parameter is typed like a Python value of its type, so every integer is an int64. One without a type is
    taken to be a string. Unknown names and mismatched types in a query or RETURNING list raise
    `StatementError`.
    """
    if parsed.is_explain:
        return (ColumnDef("plan", DataType.STRING),)
    if parsed.tree.key in DEFINITIONS:
        return ()
    if parsed.tree.key not in WRITES:
        return columns_of(bind(parsed, catalog), parameter_types)
    if not (clause := parsed.tree.args.get("returning")):
        return ()
    binder = QueryBinder(parsed, catalog)
    sources = binder.write(parsed.tree)
    terms = binder.expressions(sources.scope("old", "new"))
    outputs = [each for item in clause.expressions for each in terms.outputs(item)]
    values = samples(parsed, parameter_types or {})
    return _typed(parsed.tree, values, lambda compiler: compiler.write(parsed, sources).select(outputs))


def columns_of(
    query: Query, parameter_types: Mapping[int | str, DataType] | None = None
) -> tuple[ColumnDef, ...]:
    """Like `describe`, for the plan of a query that is not correlated."""
    values = samples(query.parsed, parameter_types or {})
    return _typed(query.node, values, lambda compiler: compiler.program(query).fields)


def _typed(
    tree: Node, values: dict[int | str, Any], fields: Callable[[QueryCompiler], Sequence[CompiledField]]
) -> tuple[ColumnDef, ...]:
    def outputs() -> tuple[ColumnDef, ...]:
        return tuple(ColumnDef(x.name, x.type, declared=x.declared) for x in fields(QueryCompiler(values)))

    # A string may have to spell a date or another value. NULL adapts in the same places, but is no string in
    # an output, so those parameters are replaced last.
    strings = {key for key, value in values.items() if value in ("1", ("1",))}
    for replaced in filter(None, (strings - _output_keys(tree), strings)):
        with suppress(StatementError):
            return outputs()
        values.update({key: () if isinstance(values[key], tuple) else None for key in replaced})
    return outputs()


def _output_keys(tree: Node) -> set[int | str]:
    """Return the parameters that are a whole item of a SELECT or RETURNING list."""
    lists = (each.expressions for each in tree.walk() if each.key in ("select", "returning"))
    items = (item.unalias() for each in lists for item in each)
    return {item.value for item in items if item.key == "placeholder"}


def samples(parsed: Parsed, types: Mapping[int | str, DataType]) -> dict[int | str, Any]:
    """Return a value of its type for each parameter."""
    values = {key: sample(types.get(key, DataType.STRING)) for key in parsed.keys}
    return values | {key: (values[key],) for key in (list_keys(parsed) if values else ())}


def parameter_keys(parsed: Parsed) -> Sequence[int | str]:
    """Return the key of each value that a statement takes, including the numbers that it skips."""
    positions = [key for key in parsed.keys if isinstance(key, int)]
    return range(max(positions) + 1) if positions else parsed.keys


def given_types(keys: Sequence[int | str], given: ParameterTypes | None) -> dict[int | str, DataType]:
    """Return the caller's types by key, or raise `StatementError`."""
    types: dict[int | str, DataType] = {}
    if not isinstance(given, Mapping | Sequence | None):
        raise StatementError(f"parameter_types must be a sequence or a mapping, not {type(given).__name__}")
    for key, kind in given.items() if isinstance(given, Mapping) else enumerate(given or ()):
        if isinstance(kind, DataType) and key in keys:
            types[key] = kind
        elif not isinstance(kind, DataType | None):
            raise StatementError(f"a parameter type must be a DataType or None, not {kind!r:.200}")
    return types
