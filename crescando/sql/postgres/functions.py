"""PostgreSQL's functions, aggregates and window functions. `supplements` has those that it lacks."""

from collections.abc import Callable, Sequence
from functools import partial, reduce
from typing import TYPE_CHECKING

from msgspec.structs import replace

from crescando.common.lazy import lazy_import
from crescando.compute.functions import OVERLOADS
from crescando.sql.aggregates import SIGNATURES
from crescando.sql.postgres import meanings, numerics, operators, rules
from crescando.sql.postgres.rules import Call
from crescando.sql.postgres.types import (
    FLOAT4,
    FLOAT8,
    INT4,
    INT8,
    NUMERIC,
    OF_STORED,
    RECORD,
    TEXT,
    UNKNOWN,
    VARDECIMAL,
    Type,
)
from crescando.sql.postgres.values import (
    Value,
    cast,
    common_type,
    converted,
    keyed,
    scalar,
    unified,
)
from crescando.sql.tree import Node, binary, connected, function, literal

if TYPE_CHECKING:
    from crescando.sql.postgres import overloads, supplements
else:
    lazy_import(globals(), "crescando.sql.postgres", "overloads", "supplements")

_ALIASES = {
    "ceiling": "ceil",
    "every": "bool_and",
}
_AGGREGATES = {name: each for name, each in SIGNATURES.items() if each.in_postgres}
_PLAIN: dict[str, tuple[Sequence[Type], Type]] = {"ntile": ((INT4,), INT4)}
"""The signatures of functions that mean the same in the store, unless their registry has PostgreSQL's."""

_PACKED_FIELDS_MAX = 4

_SUMS = ("sum", "avg", *numerics.VARIANCES)


def _joined(*parts: Node) -> Node:
    return reduce(lambda left, right: binary(left, "||", right), parts)


def is_known(name: str) -> bool:
    """Return whether a function is supported."""
    # The last two tables import the modules that have the name.
    return any(name in names for names in (_PLAIN, _SPECIAL, _ALIASES, _AGGREGATES, rules.CALLS, OVERLOADS))


def is_aggregate(name: str) -> bool:
    """Return whether a supported function aggregates rows without OVER."""
    return not SIGNATURES[name].needs_window if name in SIGNATURES else name in rules.AGGREGATES


def called(name: str, arguments: Sequence[Value], call: Call) -> Value:
    """Bind a call."""
    own = _ALIASES.get(name, name)
    value: Value | None = (
        rules.CALLS.apply(own, own, arguments, call)
        or _SPECIAL.get(own, _plain)(own, arguments, call)
        or overloads.overloaded(own, arguments)
        or supplements.bound(own, arguments, call)
    )
    if value is None:
        raise overloads.missing(name, arguments)
    return value


def _plain(name: str, arguments: Sequence[Value], call: Call) -> Value | None:
    def fits(value: Value, kind: Type) -> bool:
        if value.type == UNKNOWN:
            return True
        return value.type.is_integer if kind.is_integer else value.type.category == kind.category

    if name in _PLAIN:
        signatures = [_PLAIN[name]]
    elif (own := _AGGREGATES.get(name)) and own.result:
        signatures = [([OF_STORED[x] for x in own.arguments if x], OF_STORED[own.result])]
    else:
        return None
    for kinds, result in signatures:
        pairs = list(zip(arguments, kinds, strict=False))
        if len(kinds) == len(arguments) and all(fits(*pair) for pair in pairs):
            return Value(call(name, [converted(x, k) if x.type == UNKNOWN else x for x, k in pairs]), result)
    return None


def _numeric(name: str, arguments: Sequence[Value], call: Call) -> Value | None:
    """Bind the functions and aggregates of one number."""
    if name in ("round", "trunc") and len(arguments) == 2:
        return _rounded(name, *arguments)
    if len(arguments) != 1 or arguments[0].type.category not in ("number", "unknown"):
        return None
    x = converted(arguments[0], FLOAT8) if arguments[0].type == UNKNOWN else arguments[0]
    kind = x.type.base
    if name == "abs":
        return Value(call(name, [x]), kind, is_wide=x.is_wide)
    if name in _SUMS:
        if not kind.is_float:
            return numerics.aggregated(name, x, call)
        return (
            cast(call(name, [x]), kind) if (name, kind) == ("sum", FLOAT4) else Value(call(name, [x]), FLOAT8)
        )
    if kind.name == "numeric":
        return numerics.rounded(name, x)
    x = converted(x, FLOAT8)
    return Value(call(name, [x]), FLOAT8)


def _rounded(name: str, x: Value, places: Value) -> Value | None:
    if x.type == UNKNOWN or x.type.is_integer:
        x = converted(x, NUMERIC)
    places = converted(places, INT4) if places.type == UNKNOWN else places
    if x.type.name != "numeric" or not places.type.is_integer:
        return None
    return numerics.rounded(name, x, places)


def _modulo(_name: str, arguments: Sequence[Value], _call: Call) -> Value | None:
    if len(arguments) != 2:
        return None
    return operators.arithmetic(arguments[0], "%", arguments[1])


def _choice(name: str, arguments: Sequence[Value], call: Call) -> Value | None:
    if not arguments:
        return None
    if len(arguments) == 1:
        return scalar(arguments[0])
    value = operators.chosen(arguments, name.upper(), partial(call, name))
    return value if name == "coalesce" else replace(value, shown=None)


def _nullif(name: str, arguments: Sequence[Value], call: Call) -> Value | None:
    if len(arguments) != 2:
        return None
    a, b = operators.comparable(list(map(_no_composite, arguments)), "=")
    if a.type == Type("cidr"):  # The result has the operand type of =, which only inet defines.
        a, b = converted(a, Type("inet")), converted(b, Type("inet"))
    has_two_types = a.type.category == "time" and arguments[0].type.base not in (UNKNOWN, a.type.base)
    meaning = meanings.common(arguments)
    has_key = meanings.is_loose(meaning) or (meaning and meaning.source_type == meanings.MONEY)
    # The result is the value, not what is compared.
    if a.type.category in rules.KEYS or has_two_types or has_key:
        value = (
            arguments[0] if has_two_types else scalar(converted(arguments[0], common_type(arguments, name)))
        )
        branch = Node("if", this=binary(a.node, "=", b.node), true=literal(None))
        return Value(Node("case", ifs=[branch], default=value.node), value.type)
    if not (a.type.is_float or (a.type.is_integer and b.type.is_integer) or a.type.category != "number"):
        a = converted(a, FLOAT8 if b.type.is_float else NUMERIC if a.type.is_integer else a.type)
    if a.parameter and a.type == NUMERIC:  # The store would give it the scale of the other argument.
        a = converted(a, VARDECIMAL)
    return Value(call(name, [a, b]), TEXT if a.type.base == Type("varchar") else a.type, is_wide=a.is_wide)


def _no_composite(value: Value) -> Value:
    return value if value.type == UNKNOWN else scalar(value)


def _count(name: str, arguments: Sequence[Value], call: Call) -> Value | None:
    if len(arguments) != 1:
        return None
    if (row := arguments[0]).type != RECORD:
        return Value(call(name, [scalar(row)]), INT8)
    if not 0 < len(row.items) <= _PACKED_FIELDS_MAX or not all(each.type.is_integer for each in row.items):
        return Value(call(name, [_row_key(row)]), INT8)
    # Integers are far cheaper to compare than strings, which remain for the rows that fit into none.
    fits, packed = _packed(row.items)

    def unless_packed(node: Node) -> Node:
        return Node("case", ifs=[Node("if", this=fits, true=literal(None))], default=node)

    # Columns are computed for both arms of a CASE, which costs little if they are all NULL.
    others = replace(row, items=tuple(Value(unless_packed(each.node), each.type) for each in row.items))
    short, long = Node("case", ifs=[Node("if", this=fits, true=packed)]), unless_packed(_row_key(others).node)
    counts = call(name, [Value(short, INT8)]), call(name, [Value(long, TEXT)])
    return Value(binary(counts[0], "+", counts[1]), INT8)


def _packed(fields: Sequence[Value]) -> tuple[Node, Node]:
    """Return a test that integers are small and not negative, and a bigint that identifies them if so."""
    radix = 1 << 62 // len(fields)
    numbers = [converted(scalar(each), INT8).node for each in fields]
    tests = [binary(x, op, literal(bound)) for x in numbers for op, bound in ((">=", 0), ("<", radix))]
    packed = reduce(lambda total, x: binary(binary(total, "*", literal(radix)), "+", x), numbers)
    return connected("and", tests), packed


def _row_key(row: Value) -> Value:
    """Encode a row as a string that is never NULL, and equal only for rows that are not distinct."""
    parts = []
    for each in row.items:
        key = _row_key(each) if each.type == RECORD else _field_key(scalar(each))
        escaped = (
            key.node if each.type.is_integer else function("replace", key.node, *map(literal, (",", ",,")))
        )
        parts.append(function("coalesce", _joined(escaped, literal(",+")), literal(",-")))
    return Value(_joined(*parts), TEXT)


def _field_key(value: Value) -> Value:
    """Encode a value as a string that all equal values share."""
    if value.type.name != "json":
        value = keyed(value, is_ordered=False)
    if value.type.category == "bytea":
        return called("encode", [value, Value(literal("hex"), TEXT)], overloads.plain_call)
    if value.type.is_float:  # Adding zero turns -0 into 0.
        value = Value(binary(value.node, "+", literal(0)), FLOAT8)
    if value.type.data_type.descriptor.canonical:
        value = Value(function("canonical", value.node), value.type)
    return converted(value, TEXT)


def duration(node: Node) -> Node | None:
    """Return the microseconds of a difference of timestamps, by which it is grouped and computed with."""
    return node.expressions[0] if node.key == "function" and node.this == "elapsed" else None


def _grouping(name: str, arguments: Sequence[Value], call: Call) -> Value | None:
    keys = [replace(each, node=duration(each.node) or each.node) for each in arguments]
    return Value(call(name, keys), INT4)


def _extreme(name: str, arguments: Sequence[Value], call: Call) -> Value | None:
    if len(arguments) != 1 or not (x := scalar(arguments[0])).type.has_extremes:
        return None
    kind = TEXT if x.type.base == Type("varchar") else _unsized(x.type)
    return Value(call(name, [x]), kind, is_wide=x.is_wide)


def _any_value(name: str, arguments: Sequence[Value], call: Call) -> Value | None:
    if len(arguments) != 1:
        return None
    node = call(name, [x := scalar(arguments[0])])
    if node.args.get("order"):  # The store's aggregate would ignore it.
        is_present = Node("not", this=Node("is", this=x.node, expression=literal(None)))
        array = overloads.bound("array_agg", [x], overloads.filtered(call, is_present))
        return array and overloads.bound("[]", [array, Value(literal(1), INT4)])
    if x.type.has_extremes and not node.args.get("over"):  # Storage can compute a minimum.
        node.args["this"] = "min"
    return Value(node, _unsized(x.type), is_wide=x.is_wide)


def _unsized(kind: Type) -> Type:
    """Drop a type's modifiers, except the length of a char(n), by which its padding is restored."""
    return kind if kind.name == "bpchar" else kind.base


def _neighbor(name: str, arguments: Sequence[Value], call: Call) -> Value | None:
    """Bind the window functions that return the value of another row."""
    if not 1 <= len(arguments) <= 3:
        return None
    values, kind = unified(arguments[::2], name)
    values[1:1] = [converted(each, INT4) for each in arguments[1:2]]
    return Value(call(name, values), _unsized(kind), is_wide=kind.is_integer and values[0].is_wide)


def _bits(name: str, arguments: Sequence[Value], call: Call) -> Value | None:
    is_valid = len(arguments) == 1 and arguments[0].type.is_integer
    return Value(call(name, arguments), arguments[0].type) if is_valid else None


def _type_of(_name: str, arguments: Sequence[Value], _call: Call) -> Value | None:
    oid = len(arguments) == 1 and (arguments[0].type.oid or 705)
    return cast(literal(oid), Type("regtype")) if oid else None


_SPECIAL: dict[str, Callable[[str, Sequence[Value], Call], Value | None]] = {
    **dict.fromkeys(("abs", "floor", "ceil", "round", "trunc", "sign", *_SUMS), _numeric),
    "mod": _modulo,
    **dict.fromkeys(("coalesce", "greatest", "least"), _choice),
    **dict.fromkeys(("min", "max"), _extreme),
    **dict.fromkeys(("lag", "lead", "first_value", "last_value", "nth_value"), _neighbor),
    **dict.fromkeys(("bit_and", "bit_or", "bit_xor"), _bits),
    "any_value": _any_value,
    "pg_typeof": _type_of,
    "nullif": _nullif,
    "count": _count,
    "grouping": _grouping,
}
