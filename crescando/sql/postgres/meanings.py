"""Gives the strings of followed tables the meaning that they have on their source.

A `Meaning` is derived for each expression, as PostgreSQL derives its collation. Comparisons and sorts then
use keys, and some functions are replaced.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from msgspec.structs import replace

from crescando.catalog.datatypes.collations import LOOSE, UNICODE, Collation, collation_named
from crescando.catalog.sources import AS_TEXT, COMPOSITE, INEXACT, NO_FIELDS, unmarked
from crescando.common.lazy import lazy_import
from crescando.errors import PostgresError
from crescando.schema import ColumnDef
from crescando.sql.postgres.bound_values import Meaning, Strength, Value
from crescando.sql.postgres.types import BYTEA, INT8, TEXT, UNKNOWN, Type, type_of
from crescando.sql.tree import Node, binary, function, literal

if TYPE_CHECKING:
    from crescando.compute.functions import regexes
else:
    lazy_import(globals(), "crescando.compute.functions", "regexes")

CITEXT, MONEY = "citext", "money"

FOREIGN_MONEY = "money in this locale"
"""The `Meaning.source_type` of ``money`` that is not printed in dollars."""

UNTYPED = "unknown"
"""The `Meaning.source_type` of a constant, which takes the type of the other operands."""

RECORD, UNORDERED = "record of ", "?"
"""The source type of a row is `RECORD` and, per field, a letter of `functions.records` or `UNORDERED`."""

EXTREMES = ("min", "max", "least", "greatest")
CASE_CHANGES = ("lower", "upper", "initcap")

_CHOICES = {
    *EXTREMES,
    *("coalesce", "nullif", "lag", "lead", "first_value", "last_value", "nth_value", "any_value"),
    *("mode", "percentile_disc"),
}
"""The functions that return one of their arguments."""

_ON_RECORDS = {"array_length", "array_lower", "array_to_string", "array_upper", "cardinality", "count"}

_ON_ANY_TYPE = {
    *("column", "paren", "subquery", "exists", "tuple", "field", "case", "is", "not", "in"),
    *("eq", "neq", "nullsafeeq", "nullsafeneq"),
    *(_CHOICES - {*EXTREMES, "mode", "percentile_disc"}),
    *("count", "concat", "concat_ws", "format", "num_nulls", "num_nonnulls", "grouping", "array_agg"),
}
"""The nodes and functions whose result is the same for a value of any type as for its string."""

SPELLED_FREELY = {
    *(CITEXT, "numeric", "float4", "float8", "interval", "jsonb"),
    *("numrange", "nummultirange", "box", "circle", "line", "lseg", "path"),
}
"""The source types whose equal values can have different strings."""

_CAST_TO_JSON = ("hstore", "geometry")
"""The types of extensions that become objects in JSON."""

_ORDERED = {"lt", "lte", "gt", "gte", "between", "ilike"}
_MATCHES = ("~", "~*", "!~", "!~*")
_STORE_RULES = Collation(None, {})


def has_strings(kind: Type) -> bool:
    """Return whether a type can have a collation. That of a name is always "C"."""
    return kind == UNKNOWN or (kind.element.category == "string" and kind.name not in ("name", "char"))


def has_meaning(kind: Type) -> bool:
    """Return whether values can have a `Meaning`. The strings in ``jsonb`` sort by the default collation."""
    return has_strings(kind) or kind.name == "jsonb"


def of_column(column: ColumnDef, default: str, *, is_source_view: bool = False) -> Meaning | None:
    """Return the meaning of a column. `default` is its source's collation, or empty for a local table."""
    if not default:
        return Meaning(UNICODE, Strength.COLUMN) if has_strings(type_of(column)) else None
    kind = column.source_type if is_source_view or not column.source_type.endswith(AS_TEXT) else ""
    if column.collation:
        return Meaning(column.collation, Strength.COLUMN, kind)
    return Meaning(default, Strength.DEFAULT, kind)


def common(values: Sequence[Value]) -> Meaning | None:
    """Return the strongest collation of some operands, and the source's type if the typed ones have one."""
    meanings = [each.meaning for each in values if each.meaning]
    if not meanings:
        return None
    strongest = max(meanings, key=lambda each: each.strength)
    typed = [each for each in values if has_strings(each.type) and each.type != UNKNOWN]
    types = {each.meaning.source_type if each.meaning else "" for each in typed} - {UNTYPED}
    return strongest._replace(source_type=types.pop() if len(types) == 1 else "")


def of_match(string: Value, pattern: Value) -> Meaning | None:
    """Return the meaning for a pattern operator. Those of ``citext`` also take a pattern of type text."""
    meaning = common((string, pattern))
    return meaning._replace(source_type=CITEXT) if meaning and source_type(string) == CITEXT else meaning


def typed(meaning: Meaning | None) -> Meaning | None:
    """Return the meaning of a constant that has become text."""
    return meaning and meaning._replace(source_type="")


def derived(
    value: Value, node: Node, operands: Sequence[Value], default: Meaning | None, *, is_declared: bool
) -> Value:
    """Return the bound value of a node with its meaning. A parameter `is_declared` by the client."""
    if value.is_null or not has_meaning(value.type):
        return replace(value, meaning=None) if value.meaning else value
    if not has_strings(value.type):
        return replace(value, meaning=default)
    has_own_type = source_type(value) == MONEY or (node.key in ("cast", "subscript") and source_type(value))
    if has_own_type or node.key in ("column", "paren", "subquery", "case", "field"):
        return value if value.meaning else replace(value, meaning=default)
    if value.type == UNKNOWN or node.key == "placeholder":
        is_untyped = value.type == UNKNOWN or not is_declared
        return replace(value, meaning=default and default._replace(source_type=UNTYPED if is_untyped else ""))
    if node.key == "function" and (node.args.get("over") or node.args.get("order")):
        operands = operands[: len(node.expressions)]  # The others are keys.
    if (meaning := common(operands) or default) is None:
        return value
    name = node.this if node.key == "function" else node.key
    has_elements = name in ("subscript", "unnest") or (value.type.is_array and name != "cast")
    keeps_type = name in _CHOICES or (has_elements and COMPOSITE in meaning.source_type)
    return replace(value, meaning=meaning if keeps_type else meaning._replace(source_type=""))


def require_known_use(value: Value, node: Node, operands: Sequence[Value]) -> None:
    """Refuse a node with an operand whose type the store lacks, unless its result is known to be right."""
    name = node.this if node.key == "function" else node.key
    if name in _ON_ANY_TYPE or (name == "cast" and value.type.category == "string"):
        return
    # Only the arguments count: a window or a FILTER has rules of its own.
    for each in operands[: len(node.expressions)] if node.key == "function" else operands:
        kind = "" if each.type.is_array else source_type(each)  # `derived` has marked its elements.
        if kind not in ("", CITEXT, MONEY, FOREIGN_MONEY) and not kind.startswith(RECORD):
            if node.key == "cast":
                raise refusal(kind, f"a cast to {value.type}")
            raise refusal(kind, name if node.key == "function" else "this operator")


def require_plain_json(value: Value) -> None:
    """Refuse a value that is stored as text, but would be an array or an object in JSON."""
    kind = source_type(value)
    if COMPOSITE in kind or "[]" in kind or kind in _CAST_TO_JSON:
        raise refusal(kind, "conversion to JSON")


def is_composite(value: Value) -> bool:
    """Return whether a value is the string of one value of a source's composite type."""
    kind = source_type(value)
    return COMPOSITE in kind and "[]" not in kind and not value.type.is_array


def refuse_constant_composite(values: Sequence[Value]) -> None:
    """Refuse a constant among values of one composite type, since only the source can normalize it."""
    composite = next(filter(is_composite, values), None)
    if composite and any(each.type == UNKNOWN and not each.is_null for each in values):
        raise refusal(source_type(composite), "a constant")


def fields_tested(value: Value, *, are_null: bool) -> Node:
    """Return IS NULL or IS NOT NULL for a value that `is_composite`, which both hold for all its fields.

    A null field is printed as nothing. An empty string, or one with a delimiter, is in double quotes.
    """
    if are_null:
        test = binary(function("ltrim", value.node, literal("(,")), "=", literal(")"))
    elif NO_FIELDS in source_type(value):
        test = binary(value.node, "=", literal("()"))
    else:
        unquoted = function("regexp_replace", value.node, *map(literal, ('"[^"]*"', "x", "g")))
        test = Node("not", this=function("regexp_like", unquoted, literal("[(,][,)]")))
    return function("coalesce", test, literal(are_null))


def collations_needed(operands: Sequence[Value], *, is_ordered: bool = False) -> set[str]:
    """Return the collations on which the equality, or the order, of values and their fields depends."""
    found = set[str]()
    for each in operands:
        if each.type.category == "record":
            found |= collations_needed(each.items, is_ordered=is_ordered)
        elif each.meaning and (is_ordered or LOOSE in each.meaning.collation or source_type(each) == CITEXT):
            found.add(each.meaning.collation)
    return found


def depends_on_collation(node: Node) -> bool:
    """Return whether the result of a node can differ between collations."""
    if node.key == "function":
        names = (*EXTREMES, *CASE_CHANGES, "casefold", "array_sort")
        return node.this in names or node.this.startswith("regexp_")
    return node.key in _ORDERED or (node.key == "operator" and node.value in _MATCHES)


def source_type(value: Value) -> str:
    """Return the type that a string has on its source, if the store lacks that type."""
    return value.meaning.source_type if value.meaning and value.meaning.source_type != UNTYPED else ""


def rules_of(meaning: Meaning | None) -> Collation:
    """Return the rules of a collation, or the store's own if it is unavailable."""
    return (meaning and collation_named(meaning.collation)) or _STORE_RULES


def refusal(kind: str, operation: str) -> PostgresError:
    """Return the error for an operation that would treat a value of the source as a mere string."""
    kind = "record" if kind.startswith(RECORD) else unmarked(kind)
    return PostgresError(
        "0A000",
        f"{operation} is not supported for type {kind}, which is stored as text",
        hint="Cast the value to numeric." if kind == MONEY else "Cast the value to text to use its string.",
    )


def case_changed(name: str, node: Node, meaning: Meaning | None) -> Node:
    """Apply one of `CASE_CHANGES`."""
    if meaning is None or not rules_of(meaning).cases:
        return function(name, node)
    return function(f"collated_{name}", node, literal(meaning.collation))


def called(operator: str, nodes: Sequence[Node], arguments: Sequence[Value]) -> Node:
    """Return a call of a function. A regular expression gets the classes and cases of its collation."""
    if operator in regexes.SEARCHES and (meaning := common(arguments)) and rules_of(meaning).characters:
        return function(f"collated_{operator}", *nodes[:2], literal(meaning.collation), *nodes[2:])
    return function(operator, *nodes)


def is_loose(meaning: Meaning | None) -> bool:
    """Return whether different strings can be equal."""
    if meaning is None:
        return False
    kind = meaning.source_type
    return kind.rstrip("[]") in SPELLED_FREELY or INEXACT in kind or rules_of(meaning).is_loose


def has_key(meaning: Meaning | None, *, is_ordered: bool) -> bool:
    """Return whether strings are compared by a `key`, which may be refused."""
    if meaning is None:
        return False
    is_foreign = meaning.source_type not in ("", UNTYPED)
    return is_loose(meaning) or (is_ordered and (is_foreign or rules_of(meaning).key is not None))


def key(value: Value, meaning: Meaning, *, is_ordered: bool) -> Value:
    """Return what a string or an array of them is compared by, if it `has_key`."""
    node, rules, name = value.node, rules_of(meaning), literal(meaning.collation)
    if meaning.source_type == MONEY:
        return Value(function("money_cents", node), INT8)
    if meaning.source_type.startswith(RECORD):
        return _record_key(value, meaning.source_type.removeprefix(RECORD))
    if meaning.source_type == CITEXT:
        node = case_changed("lower", node, meaning)
    elif meaning.source_type not in ("", UNTYPED):
        raise refusal(meaning.source_type, "ordering" if is_ordered else "comparison")
    if rules.is_loose:
        if value.type.is_array:
            raise PostgresError("0A000", "arrays with a nondeterministic collation cannot be compared")
        return Value(function("collation_class", node, name), BYTEA)
    if rules.key is None or not is_ordered:
        return Value(node, TEXT)
    return Value(function("collation_key", node, name), BYTEA.array if value.type.is_array else BYTEA)


def refuse_records(operation: str, operands: Sequence[Value]) -> None:
    """Refuse an operation that would treat a column of SEARCH or CYCLE as strings."""
    if operation not in _ON_RECORDS and any(map(is_record, operands)):
        raise refusal(RECORD, operation)


def is_record(value: Value) -> bool:
    """Return whether a value is a row, or an array of rows, that is stored in its text form."""
    return source_type(value).startswith(RECORD)


def _record_key(value: Value, kinds: str) -> Value:
    if UNORDERED in kinds:
        message = "a column of SEARCH or CYCLE cannot be sorted, because of the type or collation of a field"
        raise PostgresError("0A000", message, hint="List only numbers, times and strings of collation C.")
    if value.type.is_array:
        return Value(function("record_keys", value.node, literal(kinds)), BYTEA.array)
    return Value(function("record_key", value.node, literal(kinds)), BYTEA)


def reversible_key(value: Value, meaning: Meaning) -> Value:
    """Like `key` for an order, but `restored` can invert it."""
    if meaning.source_type == MONEY or not is_loose(meaning):
        return key(value, meaning, is_ordered=True)
    return Value(function("collation_tagged", key(value, meaning, is_ordered=True).node, value.node), BYTEA)


def restored(node: Node, kind: Type, meaning: Meaning) -> Value:
    """Return the value that has a `reversible_key`."""
    name = "money_string" if meaning.source_type == MONEY else "collation_string"
    return Value(function(name, node), kind, meaning=meaning)
