"""Derives the names and types of a statement's outputs without executing it or reading any row."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from crescando.client.data.answer import Answer
from crescando.client.execution.dispatcher import Catalog
from crescando.errors import StatementError
from crescando.expressions.expression import Placeholder
from crescando.query.bind.binder import QueryBinder, bind
from crescando.query.bind.with_parts import Input, no_rows, parts_of
from crescando.query.bind.write_statements import bind_write
from crescando.query.logical import walk
from crescando.query.logical.merge_into import MergeInto
from crescando.query.logical.plan import Output, Query
from crescando.query.typer import TypedColumn, Typing
from crescando.schema import ColumnDef, DataType
from crescando.sql.constant import normalise
from crescando.sql.tree import DEFINITIONS, WRITES, Parsed
from crescando.sql.writing_with import WRITING_WITH

ParameterTypes = Sequence[DataType | None] | Mapping[str, DataType | None]


def describe(
    parsed: Parsed, catalog: Catalog, types: Mapping[int, DataType] | None = None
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
    if parsed.tree.key == WRITING_WITH:
        results: dict[Input, Answer] = {}
        for part in parts_of(parsed):
            columns = describe(part.parsed(parsed, results), catalog, types)
            results[Input(part)] = no_rows(columns)
        return columns
    if parsed.tree.key not in WRITES:
        return _of_query(bind(parsed, catalog), _samples(parsed, types or {}))
    if not (clause := parsed.tree.args.get("returning")):
        return ()
    if parsed.tree.key == "merge":
        merge = bind_write(parsed, catalog)
        assert isinstance(merge, MergeInto)
        return _of_query(merge.as_query(), _samples(parsed, types or {}))
    binder = QueryBinder(parsed, catalog)
    sources = binder.write(parsed.tree)
    terms = binder.expressions(sources.scope("old", "new"))
    outputs = [each for item in clause.expressions for each in terms.outputs(item)]
    values = _samples(parsed, types or {})

    def returned(typing: Typing) -> Sequence[TypedColumn]:
        for table in sources.common:
            typing.common_table(table)
        for source in filter(None, (sources.target, sources.other)):
            typing.source(source)
        return typing.outputs(outputs)

    inner = walk.queries_in(each.term for each in outputs)
    if sources.other:
        inner += walk.queries(Query(sources.other, binder.at(parsed.tree)))
    return _typed(values, [*outputs, *_outputs(inner)], returned)


def _of_query(query: Query, values: dict[int | str, Any]) -> tuple[ColumnDef, ...]:
    return _typed(values, _outputs(walk.queries(query)), lambda typing: typing.statement(query))


def _typed(
    values: dict[int | str, Any], listed: Sequence[Output], columns: Callable[[Typing], Sequence[TypedColumn]]
) -> tuple[ColumnDef, ...]:
    def outputs() -> tuple[ColumnDef, ...]:
        return tuple(ColumnDef(x.name, x.type, declared=x.declared) for x in columns(Typing(values)))

    # A string may have to spell a date or another value. NULL adapts in the same places, but is no string in
    # an output, so those parameters are replaced last.
    strings = {key for key, value in values.items() if value in ("1", ("1",))}
    returned = {each.term.key for each in listed if isinstance(each.term, Placeholder)}
    for replaced in filter(None, (strings - returned, strings)):
        with suppress(StatementError):
            return outputs()
        values.update({key: () if isinstance(values[key], tuple) else None for key in replaced})
    return outputs()


def _outputs(queries: Sequence[Query]) -> list[Output]:
    return [output for each in queries for output in each.pipeline.outputs]


def _samples(parsed: Parsed, types: Mapping[Any, DataType]) -> dict[int | str, Any]:
    """Return a value of its type for each parameter."""
    values = {key: normalise(types.get(key, DataType.STRING).descriptor.sample) for key in parsed.keys}
    return values | {key: (values[key],) for key in (_list_keys(parsed) if values else ())}


def _list_keys(parsed: Parsed) -> set[int | str]:
    """Return the parameters that take a list, as in ``x IN $1``."""
    fields = (each.args.get("field") for each in parsed.tree.walk() if each.key == "in")
    return {each.value for each in fields if each and each.key == "placeholder"}


def parameter_types(parsed: Parsed, types: Sequence[DataType | None]) -> tuple[DataType | None, ...]:
    """Return the types that a translation has inferred. A list has the type of its items."""
    lists = _list_keys(parsed)
    return tuple(
        kind.descriptor.element or kind if kind and key in lists else kind for key, kind in enumerate(types)
    )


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
