"""Binds ``pg_input_is_valid``, which applies the input function of a built-in type in the client."""

from collections.abc import Sequence
from functools import lru_cache

from crescando.catalog.datatypes.registry import is_invalid_input
from crescando.catalog.datatypes.temporal.interval_strings import lacks_space
from crescando.errors import PostgresError
from crescando.sql.postgres import literals, rules
from crescando.sql.postgres.inputs import parser
from crescando.sql.postgres.overloads import is_implicit
from crescando.sql.postgres.reader import PostgresParser
from crescando.sql.postgres.routines import ROUTINES
from crescando.sql.postgres.types import TEXT, Type
from crescando.sql.postgres.values import Value, converted, routine


@lru_cache(maxsize=64)
def _type_named(name: str) -> Type:
    reader = PostgresParser(name)
    kind = reader.type_name().value
    reader.finish()
    if not isinstance(kind, Type) or kind.element.is_alias or (kind.is_array and kind.length):
        raise literals.unsupported(f'pg_input_is_valid for the type "{name:.100}"')
    return kind


@ROUTINES.define("input is valid", "text text -> bool")
def _is_valid(string: str, type_name: str) -> bool:
    kind = _type_named(type_name)
    try:
        parser(kind.oid)(string) if kind.is_array else literals.reader(kind)(kind, string)
    except PostgresError as error:
        if not is_invalid_input(error):  # Either result would mislead a query that guards a cast.
            raise
        return False
    return not (kind.name == "interval" and not kind.is_array and lacks_space(string))


@rules.CALLS.on("pg_input_is_valid")
def _call(_name: str, arguments: Sequence[Value], _call: rules.Call) -> Value | None:
    if len(arguments) != 2 or not all(is_implicit(each.type, TEXT) for each in arguments):
        return None
    return routine("input is valid", *(converted(each, TEXT) for each in arguments))
