"""Builds bound expressions, and converts them between types."""

import typing
from collections.abc import Sequence
from functools import cache, partial
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from crescando.catalog.datatypes.registry import PRECISION_MAX
from crescando.common.lazy import lazy_import
from crescando.compute.functions.registry import IMPLICIT, OVERLOADS, Function, Overload
from crescando.errors import PostgresError
from crescando.schema import DIGITS_MAX
from crescando.sql.postgres import literals, meanings, rules
from crescando.sql.postgres.bound_values import Derivation as Derivation
from crescando.sql.postgres.bound_values import Inputs as Inputs
from crescando.sql.postgres.bound_values import LiteralSlot as LiteralSlot
from crescando.sql.postgres.bound_values import Value as Value
from crescando.sql.postgres.bound_values import rendered as rendered
from crescando.sql.postgres.bound_values import resolved as resolved
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.oids import DESCRIBED
from crescando.sql.postgres.system import type_named
from crescando.sql.postgres.types import (
    BOOL,
    BPCHAR,
    FLOAT4,
    FLOAT8,
    INT2,
    INT4,
    INT8,
    NUMERIC,
    RANKS,
    RECORD,
    TEXT,
    UNKNOWN,
    VARDECIMAL,
    Type,
)
from crescando.sql.tree import Node, binary, function
from crescando.sql.tree import literal as constant

if TYPE_CHECKING:
    from crescando.sql.postgres import routines
else:
    lazy_import(globals(), "crescando.sql.postgres", "routines")

_ASSIGNABLE = {("timestamp", "time"), ("timestamptz", "time"), ("interval", "time"), ("time", "interval")}
"""The assignments between categories."""

NULL = Value(constant(None), UNKNOWN)


def number(literal: LiteralSlot) -> Value:
    """Return the value of a number literal."""
    kind = Type(literals.number_type(literal.text))
    if kind.is_integer:
        return Value(literal.slot(literals.integer), kind, literal=literal)
    bare = literal.slot(partial(literals.reader(kind), kind))
    return Value(literal.slot(literals.exact), kind, bare=bare, literal=literal)


def string(literal: LiteralSlot) -> Value:
    """Return the value of a string literal, whose type depends on its use."""
    return Value(literal.slot(constant), UNKNOWN, literal=literal)


def parameter(inputs: Inputs, index: int, kind: Type) -> Value:
    """Return the value of a parameter."""
    node = Node("placeholder", -1, index)
    if kind.data_type.is_packed and kind.category not in ("array", "number"):
        # Its value is a string, which another parameter would not make the store convert.
        return Value(cast(node, kind).node, kind, bare=node, parameter=(inputs, index))
    return Value(node, kind, parameter=(inputs, index))


def cast(node: Node, kind: Type) -> Value:
    """Apply the store's own cast."""
    return Value(literals.cast_node(node, kind.data_type), kind)


def routine(name: str, *arguments: Value, result: Type | None = None) -> Value:
    """Call one of `ROUTINES`. `result` replaces its result type with one that has the same text form."""
    entry = routines.ROUTINES[name]
    kind = result or entry.result
    return Value(entry.node(name, [scalar(each).node for each in arguments], kind), kind)


def applied(entry: Function, overload: Overload, arguments: Sequence[Value]) -> Value:
    """Call a function of the registry, with the arguments converted to the types of an overload."""
    given, nodes = iter(arguments), []
    n_implicit = sum(each in IMPLICIT for each in overload.arguments)
    for name in entry.extended(overload.arguments, len(arguments) + n_implicit):
        if name in IMPLICIT:
            nodes.append(rules.IMPLICIT.apply(name).node)
            continue
        value, kind = next(given), _declared(name)
        is_kept = value.type.is_integer and kind.is_integer
        value = value if is_kept else scalar(converted(value, kind))
        # The store could not infer the type of a NULL parameter among several signatures.
        is_mixed = any(x is not kind.data_type for each in entry.signatures for x in each.arguments)
        nodes.append(
            (cast(value.node, value.type) if value.node.key == "placeholder" and is_mixed else value).node
        )
    call = meanings.called((entry.names or (entry.operator,))[0], nodes, arguments)
    return Value(call, _declared(overload.result))


def _declared(name: str) -> Type:
    return VARDECIMAL if name == "numeric" else type_named(name)


def invoked(operator: str, *arguments: Value, result: Type) -> Value:
    """Call a function of the registry by its own name, with arguments that need no conversion."""
    return Value(function(operator, *(scalar(each).node for each in arguments)), result)


def keyed(value: Value, *, is_ordered: bool) -> Value:
    """Return what a value is compared by: the value itself, unless a rule applies."""
    meaning = value.meaning
    if meaning and meanings.has_strings(value.type) and meanings.has_key(meaning, is_ordered=is_ordered):
        return meanings.key(scalar(value), meaning, is_ordered=is_ordered)
    return rules.KEYS.apply("enum" if value.type.enum else value.type.category, value, is_ordered) or value


def padded(value: Value) -> Value:
    """Restore the trailing spaces of a char(n), which the store omits."""
    if value.type.name == "bpchar" and value.type.length and not value.type.is_array:
        return Value(function("rpad", value.node, constant(value.type.length)), TEXT)
    return Value(value.shown, TEXT) if value.shown else value


def verbatim(value: Value, kind: Type) -> Value:
    """Keep the store from normalising the constants that are compared with a column as the type `kind`."""
    loses_form = value.type.name in ("bpchar", "uuid", "json", "jsonb") and kind.name in ("text", "varchar")
    if not loses_form or value.node.key not in ("column", "paren", "subquery"):
        return value
    return replace(value, node=cast(value.node, value.type).node)


def is_unbuilt_array(value: Value) -> bool:
    """Return whether a value is a constructor or a list parameter, of which `scalar` makes an array."""
    return value.is_listed or (value.type.is_array and value.parameter is not None)


def scalar(value: Value) -> Value:
    """Return a value that can be selected or passed on: of a known type, and no list of items."""
    if is_unbuilt_array(value):
        array: Value = rules.CASTS.apply("array", value, value.type)
        return replace(array, name=value.name, meaning=value.meaning)
    if value.type == RECORD:
        row: Value = rules.CASTS.apply("record", value, RECORD)
        return row
    if value.type.category == "bit":
        hint = r"Write bytes as in '\x00ff'::bytea."
        raise unsupported(f"a value of type {value.type} in this place", hint)
    if value.type != UNKNOWN:
        return value
    return replace(converted(value, TEXT), name=value.name, meaning=meanings.typed(value.meaning))


def named(value: Value) -> Value:
    """Like `scalar`, but replace an OID alias, which only the server could print, by its name."""
    value = scalar(value)
    if value.type.is_array and value.type.element.is_alias:
        return converted(value, TEXT.array)
    return converted(value, TEXT) if value.type.is_alias else value


def range_checked(value: Value) -> Value:
    """Make a computed integer report an overflow of its PostgreSQL type."""
    return replace(cast(value.node, value.type), name=value.name) if value.is_wide else value


def _typed(value: Value, kind: Type) -> Value:
    """Assign a type to NULL, a literal or a parameter."""
    if kind.is_alias and not value.is_null:
        return converted(_typed(value, TEXT if value.type == UNKNOWN else INT8), kind)
    if value.parameter:
        inputs, index = value.parameter
        known = inputs.parameters.get(index, UNKNOWN)
        known = inputs.parameters[index] = (
            Type(kind.name, is_array=kind.is_array, enum=kind.enum) if known == UNKNOWN else known
        )
        return converted(parameter(inputs, index, known), kind)
    if (literal := value.literal) is None:
        if kind.category == "record":
            raise unsupported(f"NULL of type {kind}")
        return replace(cast(NULL.node, kind), bare=NULL.node)
    if kind.category == "record":
        raise unsupported("input of a row")
    if kind.name == "oid" and value.type != UNKNOWN:
        return replace(_typed(value, INT8), type=kind)
    read = literals.rounded if kind.is_integer and value.type != UNKNOWN else literals.reader(kind)
    bare = literal.slot(partial(read, kind))
    if kind == NUMERIC:
        return Value(literal.slot(literals.exact), NUMERIC, bare=bare)
    if kind.oid in DESCRIBED or (kind.category == "number" and not kind.is_integer):
        return replace(cast(bare, kind), bare=None if kind == FLOAT4 else bare)
    return Value(bare, kind)


def converted(value: Value, kind: Type) -> Value:
    """Convert a value as an assignment or a cast does. A string that is too long is left as it is."""
    source = value.type
    if source != kind:
        if (written := value.literal) and written.inputs.is_stored and written.start >= 0:
            written.inputs.literal_types.setdefault(written.start, kind)
        for category in dict.fromkeys((kind.category, source.category)):
            if found := rules.CASTS.apply(category, value, kind):
                return typing.cast(Value, found)
    if source == UNKNOWN or (value.literal and kind.category == "number" and kind != source):
        return _typed(value, kind)
    if source == kind:
        return value
    if source.name != kind.name and (entry := _casts().get((_cast_name(source), _cast_name(kind)))):
        return converted(applied(*entry, [value]), kind)
    pair = source.category, kind.category
    if pair == ("string", "number") and kind.name == "numeric":
        return _numeric(value, kind)
    if pair == ("number", "number"):
        return _number(value, kind)
    if kind.category == "string" and source.category != "record":
        if source.name == "bytea":
            raise unsupported("conversion of bytea to a string")
        if source.is_alias:
            return converted(routine(f"{source.name} output", value), kind)
        if source == BOOL:
            return Value(binary(constant(""), "||", value.node), kind)
        if not source.is_stored_as_string:
            return cast(value.node, kind)
        if kind.name == "bpchar" and source.name != "bpchar":
            return Value(function("rtrim", value.node), kind)
        return replace(value, type=kind, shown=None)
    if (source.name, kind.name) == ("jsonb", "json"):
        return replace(value, type=kind)
    if (
        (source.category == "string" or pair == ("json", "json"))
        and kind.category in ("uuid", "json")
        and value.parameter
    ):
        inputs = value.parameter[0]
        return parameter(inputs, inputs.derive(partial(_document, kind, value.parameter[1])), kind)
    if (source, kind) == (INT4, BOOL):
        return Value(binary(value.node, "<>", constant(0)), BOOL)
    if (
        (source.category == "string" or pair == ("json", "json"))
        and f"{kind.name} input" in routines.ROUTINES
        and not kind.length
    ):
        return routine(f"{kind.name} input", value, result=kind)
    if source.category == "string" and (kind.category == "number" or kind.oid in DESCRIBED):
        return cast(function("trim", value.node), kind)
    if pair == ("time", "time") or (source, kind) == (BOOL, INT4):
        return cast(value.node, kind)
    if "string" in pair:
        raise unsupported(f"a cast from {source} to {kind}")
    raise PostgresError("42846", f"cannot cast type {source} to {kind}")


def _cast_name(kind: Type) -> str:
    return "text" if kind.category == "string" else "_" * kind.is_array + kind.name


@cache
def _casts() -> dict[tuple[str, str], tuple[Function, Overload]]:
    return {(x.arguments[0], x.result): (entry, x) for x, entry in OVERLOADS.get("cast", ())}


def _document(kind: Type, index: int, parameters: list[Any], _session: object) -> Any:
    value = parameters[index]
    return literals.checked(kind, value) if isinstance(value, str) else value


def _number(value: Value, kind: Type) -> Value:
    source = value.type
    if kind.is_integer:
        if not source.is_integer:
            can_carry = 0 < source.length < DIGITS_MAX
            return cast(function("round" if can_carry else "numeric_round", value.node), kind)
        if RANKS[source.name] < RANKS[kind.name] and not value.is_wide:
            return replace(value, type=kind, is_wide=False)
    elif kind.name == "numeric":
        return _numeric(value, kind)
    return cast(value.node, kind)


def _numeric(value: Value, kind: Type) -> Value:
    """Convert a number or a string to a numeric."""
    source = value.type
    if kind == NUMERIC and source.name == "numeric":
        return replace(value, type=source.base)
    if kind == NUMERIC and source.is_integer:
        return Value(function("widen", value.node) if source == INT8 else cast(value.node, kind).node, kind)
    if source.is_float and value.node.key == "placeholder":
        value = cast(value.node, source)
    if not kind.length:
        return cast(value.node, VARDECIMAL)
    if kind.length > PRECISION_MAX:
        sizes = constant(kind.length), constant(kind.scale)
        return Value(function("numeric_fit", converted(value, VARDECIMAL).node, *sizes), kind)
    # The store's direct cast would round the binary value of a float, which turns 2.675 into 2.67.
    return cast(
        (value if source.is_integer or source.name == "numeric" else cast(value.node, VARDECIMAL)).node, kind
    )


def materialized(value: Value, kind: Type) -> Value:
    """Like `converted`, which leaves a widened integer in its narrow type in the store, but with a cast."""
    result = converted(value, kind)
    is_widened = value.type in (INT2, INT4) and kind in (INT4, INT8) and result.node is value.node
    # The store gives a constant 64 bits, and a parameter the type of its value.
    if not is_widened or value.type == kind or value.node.key in ("slot", "placeholder"):
        return result
    return replace(cast(value.node, kind), bare=value.bare)


def explicitly(value: Value, kind: Type) -> Value:
    """Convert a value as CAST does, which truncates strings."""
    value = verbatim(value, kind)
    if kind.category != "string" or not (length := kind.length or int(kind.name == "char")):
        return materialized(value, kind)
    if kind.name == "char" and value.type.category not in ("string", "unknown"):
        raise unsupported(f"a cast from {value.type} to {kind}")
    cut = function("left", converted(value, kind.base).node, constant(length))
    return Value(function("rtrim", cut) if kind.name == "bpchar" else cut, kind)


def assigned(value: Value, kind: Type, column: str) -> Value:
    """Convert a value for storage in a column."""
    source = value.type
    is_other_enum = kind.enum and source.enum != kind.enum
    old, new = (source.element, kind.element) if source.is_array and kind.is_array else (source, kind)
    is_related = new.category in (old.category, "string") or (_cast_name(old), _cast_name(new)) in _ASSIGNABLE
    if source != UNKNOWN and (is_other_enum or not is_related):
        message = f'column "{column}" is of type {kind} but expression is of type {source}'
        raise PostgresError("42804", message, hint="Rewrite or cast the expression.")
    if value.parameter and source == UNKNOWN:
        value = converted(value, NUMERIC if kind == VARDECIMAL else kind.base)
    if kind.is_array:
        return scalar(converted(value, kind))
    # The store checks the range of integers and rounds constants itself.
    if value.literal and kind == FLOAT4:
        bare = converted(value, kind).node.this
        return replace(cast(bare, FLOAT8), bare=bare)
    is_same = value.type == (NUMERIC if kind == VARDECIMAL else kind.base)
    if (value.type.is_integer and kind.is_integer) or (value.parameter and is_same):
        return value
    return converted(value, kind)


def required(value: Value, kind: Type, place: str) -> Value:
    """Convert a value that must be of the category of `kind`, such as a condition."""
    if value.type != UNKNOWN and value.type.category != kind.category:
        raise PostgresError("42804", f"argument of {place} must be type {kind}, not type {value.type}")
    return converted(value, kind)


def common_type(values: Sequence[Value], place: str) -> Type:
    """Choose the type of CASE, UNION and the like."""
    kinds = [each.type for each in values if each.type != UNKNOWN] or [TEXT]
    for kind in kinds:
        if kind.category != kinds[0].category:
            raise PostgresError("42804", f"{place} types {kinds[0]} and {kind} cannot be matched")
    if len(kinds) == len(values) and len(set(kinds)) == 1 and kinds[0] != NUMERIC:
        return kinds[0]
    known = [each.type for each in values if each.type != UNKNOWN or not each.is_null]
    if kinds[0].length and {(each.base, each.length) for each in known} == {(BPCHAR, kinds[0].length)}:
        return kinds[0]._replace(only_pads=True)  # Only the length restores the padding, and NULL needs none.
    if kinds[0].category == "array" and len(set(kinds)) > 1:
        return common_type([Value.of(each.element) for each in kinds], place).array
    if kinds[0].category in ("string", "array"):
        return kinds[0].base
    widest = max(kinds, key=lambda kind: RANKS[kind.name]).base
    if widest.is_alias:  # An OID and its aliases convert both ways, so the first decides.
        return next(each for each in kinds if each.is_alias or each.name == "oid")
    if widest != NUMERIC:
        return widest
    # Each value keeps its scale, so a decimal holds them only if they are known to have the same.
    has_one_scale = len(known) < 2 or all(
        0 < x.length <= DIGITS_MAX and x.scale == known[0].scale for x in known
    )
    return NUMERIC if has_one_scale and VARDECIMAL not in kinds else VARDECIMAL


def widened(value: Value, kind: Type) -> Value:
    """Convert a value to a common type, except for a number that the store widens itself."""
    if (value.type.is_integer and kind.is_integer) or (value.type, kind) == (FLOAT4, FLOAT8):
        return value
    return scalar(converted(value, kind))


def unified(values: Sequence[Value], place: str) -> tuple[list[Value], Type]:
    """Convert values to their common type."""
    meanings.refuse_constant_composite(values)
    values = [scalar(each) if each.type == RECORD else each for each in values]
    kind = common_type(values, place)
    return [widened(each, kind) for each in values], kind
