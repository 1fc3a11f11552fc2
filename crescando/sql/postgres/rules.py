"""The tables through which the modules of `families` extend the binder.

A rule returns None if it does not apply to its operands. Rules precede the overloads of the registry.
Each table lists the modules that fill it, with the first word of each name, and imports them when a name is
first used. ``tests/common/test_lazy.py`` reports a name that is missing.
"""

from bisect import insort
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from crescando.common.lazy import LazyTable
from crescando.sql.postgres.bound_values import Value
from crescando.sql.postgres.types import Type
from crescando.sql.tree import Node

Call = Callable[[str, Sequence[Value]], Node]
"""Builds a call of a function of the store, with the DISTINCT, ORDER BY, FILTER and OVER clauses."""


PRECEDENCE = (
    "arrays",
    "collations",
    "datetimes",
    "intervals",
    "enums",
    "rows",
    "json",
    "mathematics",
    "networks",
    "sets",
)
"""The modules that have rules under the same name, in the order in which their rules are tried."""


_PACKAGE = "crescando.sql.postgres"

_CALLS = {
    "families.array_order": "array_reverse array_sample array_shuffle array_sort",
    "families.arrays": """
        && <@ @> [:] [] []= array_agg array_append array_cat array_dims array_fill array_length array_lower
        array_ndims array_position array_positions array_prepend array_remove array_replace array_to_string
        array_upper cardinality trim_array ||
    """,
    "families.collations": """
        * + - / casefold greatest initcap least length lower max min position regexp_match regexp_replace
        regexp_split_to_array replace split_part starts_with string_to_array strpos sum translate upper ||
    """,
    "families.datetimes": """
        age current_date current_time current_timestamp date date_add date_part date_subtract date_trunc
        extract isfinite localtime localtimestamp make_interval make_timestamptz now overlaps
        statement_timestamp timestamptz transaction_timestamp
    """,
    "families.draws": "gen_random_uuid random random_normal uuid_generate_v4 uuidv4 uuidv7",
    "families.enums": "enum_first enum_last enum_range greatest least max min",
    "families.intervals": "* + - avg earlier later max min sum",
    "families.json": """
        @? @@ [:] [] []= array_to_json greatest json_agg json_build_array json_build_object json_extract_path
        json_extract_path_text json_object_agg json_populate_record json_populate_recordset json_to_record
        json_to_recordset jsonb_agg jsonb_build_array jsonb_build_object jsonb_extract_path
        jsonb_extract_path_text jsonb_object_agg jsonb_path_exists jsonb_path_exists_tz jsonb_path_match
        jsonb_path_match_tz jsonb_path_query jsonb_path_query_array jsonb_path_query_array_tz
        jsonb_path_query_first jsonb_path_query_first_tz jsonb_path_query_tz jsonb_populate_record
        jsonb_populate_recordset jsonb_to_record jsonb_to_recordset least max min row_to_json to_json to_jsonb
    """,
    "families.mathematics": "* + - / @ avg num_nonnulls num_nulls pi round sign sum",
    "families.networks": "max min",
    "families.sql_json": """
        is json json_agg_strict json_array json_arrayagg json_object json_object_agg_strict
        json_object_agg_unique json_object_agg_unique_strict json_objectagg json_scalar json_serialize
        jsonb_agg_strict jsonb_object_agg_strict jsonb_object_agg_unique jsonb_object_agg_unique_strict
    """,
    "families.strings": """
        !~ !~* ^@ concat concat_ws format octet_length quote_literal quote_nullable string_agg substr
        substring ~ ~*
    """,
    "families.time_casts": "interval timezone",
    "families.validity": "pg_input_is_valid",
    "rows": "greatest least max min",
}

_PLAIN_FAMILIES = ("families.collations", "families.mathematics")
_PLAIN_CATEGORIES = frozenset({"number", "string", "bool", "unknown"})
_GENERIC_NAMES = frozenset({"+", "-", "*", "/", "||", "sum", "avg", "min", "max", "least", "greatest"})
"""Many families overload these, but only `_PLAIN_FAMILIES` do so for operands of `_PLAIN_CATEGORIES`."""

_RANKS: dict[Callable[..., Any], int] = {}
"""A sort key that runs no Python code, so that two threads can insert rules at once."""


def _rank(rule: Callable[..., Any]) -> int:
    module = rule.__module__.rpartition(".")[2]
    return PRECEDENCE.index(module) if module in PRECEDENCE else len(PRECEDENCE)


def _origin(rule: Callable[..., Any]) -> tuple[str, str]:
    return rule.__module__, rule.__qualname__


class Rules[R: Callable[..., Any]](LazyTable[list[R]]):
    """Rules by name; sorted by `PRECEDENCE`, so that the order of imports does not matter."""

    def __init__(self, modules: Mapping[str, str]) -> None:
        super().__init__(_PACKAGE, modules)

    def on(self, *names: str) -> Callable[[R], R]:
        """Return a decorator that adds a rule."""

        def add(rule: R) -> R:
            _RANKS[rule] = _rank(rule)
            for name in names:
                listed = self.entries.setdefault(name, [])
                # A module runs again if its import was interrupted.
                for earlier in [each for each in listed if _origin(each) == _origin(rule)]:
                    listed.remove(earlier)
                insort(listed, rule, key=_RANKS.__getitem__)
            return rule

        return add

    def apply(self, name: str, *operands: Any) -> Any:
        """Return the result of the first rule that applies, or None."""
        for rule in self._candidates(name, operands):
            if (found := rule(*operands)) is not None:
                return found
        return None

    def _candidates(self, name: str, operands: Sequence[Any]) -> Sequence[R]:
        found: Sequence[R] = self.get(name, ())
        return found


class _CallRules(Rules[Callable[[str, Sequence[Value], Call], Value | None]]):
    """Imports only `_PLAIN_FAMILIES` for a call such as the sum of integers."""

    def __init__(self) -> None:
        super().__init__(_CALLS)
        self._plain = LazyTable(_PACKAGE, {x: _CALLS[x] for x in _PLAIN_FAMILIES}, entries=self.entries)

    def _candidates(self, name: str, operands: Sequence[Any]) -> Sequence[Any]:
        is_plain = name in _GENERIC_NAMES and all(x.type.category in _PLAIN_CATEGORIES for x in operands[1])
        found: Sequence[Any] = (self._plain if is_plain else self).get(name, ())
        return found


CALLS = _CallRules()
"""By the name of a function or the symbol of an operator. A subscript is ``[]``, and a slice ``[:]``."""

AGGREGATES = LazyTable[bool](
    _PACKAGE,
    {
        "families.arrays": "array_agg",
        "families.json": "json_agg json_object_agg jsonb_agg jsonb_object_agg",
        "families.sql_json": """
            json_agg_strict json_arrayagg json_object_agg_strict json_object_agg_unique
            json_object_agg_unique_strict json_objectagg jsonb_agg_strict jsonb_object_agg_strict
            jsonb_object_agg_unique jsonb_object_agg_unique_strict
        """,
    },
)
"""The names in `CALLS` that aggregate rows."""

DRAWS = {
    *("array_sample", "array_shuffle", "random", "random_normal"),
    *("gen_random_uuid", "uuid_generate_v4", "uuidv4", "uuidv7"),
}
"""The names in `CALLS` that return random values."""

SETS: Rules[Callable[[str, Sequence[Value]], list[Value] | None]] = Rules(
    {
        "families.datetimes": "generate_series",
        "families.json": """
            json_array_elements json_array_elements_text json_each json_each_text json_object_keys
            jsonb_array_elements jsonb_array_elements_text jsonb_each jsonb_each_text jsonb_object_keys
        """,
        "families.strings": "regexp_matches regexp_split_to_table",
        "sets": "_pg_expandarray generate_series generate_subscripts string_to_table unnest",
    }
)
"""Bind a function that returns a set, as one array per column. Only some columns have names."""

CASTS: Rules[Callable[[Value, Type], Value | None]] = Rules(
    {
        "arrays": "array",
        "families.bits": "bit",
        "families.collations": "number",
        "families.enums": "array enum",
        "families.json": "json uuid",
        "families.mathematics": "number",
        "families.strings": "bytea",
        "families.time_casts": "clock interval time",
        "rows": "record",
    }
)
"""By the category of the target or the source. They also receive literals and parameters of unknown type."""

KEYS: Rules[Callable[[Value, bool], Value | None]] = Rules(
    {
        "arrays": "array",
        "families.bits": "bit",
        "families.enums": "enum",
        "families.json": "json",
        "rows": "record",
    }
)
"""By category: what values are compared by, if not as stored. The flag is set if their order matters too."""

OPERANDS: Rules[Callable[[Sequence[Value]], list[Node] | None]] = Rules({"families.intervals": "interval"})
"""By category: cheaper operands for a comparison of these values."""

IMPLICIT: Rules[Callable[[], Value]] = Rules({"families.time_casts": "zone"})
"""Supply the arguments that the registry's table of this name lists."""

PARAMETERS = LazyTable[dict[str, Node | None]](
    _PACKAGE,
    {
        "families.datetimes": "make_date make_interval make_time make_timestamp make_timestamptz",
        "families.draws": "random random_normal",
        "families.json": "jsonb_insert jsonb_set",
    },
)
"""For the functions that take named arguments: their parameters in order, with the syntax of any default."""
