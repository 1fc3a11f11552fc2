"""PostgreSQL's operators."""

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from crescando.errors import PostgresError
from crescando.sql.postgres import as_written, loose_constants, meanings, numerics, rows, rules
from crescando.sql.postgres.bound_values import Meaning
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.types import (
    BOOL,
    BPCHAR,
    BYTEA,
    FLOAT4,
    FLOAT8,
    INT8,
    NUMERIC,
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
    number,
    padded,
    scalar,
    unified,
    verbatim,
)
from crescando.sql.tree import Node, binary, connected, function, literal

_CONCATENATED = frozenset({"number", "bool", "time"})
"""The categories that ``||`` converts to text even without a string operand, unlike in PostgreSQL."""


def _missing(a: Value, symbol: str, b: Value) -> PostgresError:
    return PostgresError("42883", f"operator does not exist: {a.type} {symbol} {b.type}", hint="Add a cast.")


def predicate(node: Node, *, is_negated: bool = False) -> Value:
    """Return a boolean expression."""
    return Value(Node("not", this=node) if is_negated else node, BOOL)


def ignores_spaces(values: Sequence[Value]) -> bool:
    """Return whether strings are compared as ``character``, without their trailing spaces."""
    names = {each.type.name for each in values}
    return "bpchar" in names and names <= {"bpchar", "varchar", "unknown"}


def comparable(values: Sequence[Value], symbol: str) -> list[Value]:
    """Convert the first value and those that it is compared with."""
    values = as_written.operands(loose_constants.adapted_operands(values))
    first = next((each for each in values if each.type != UNKNOWN), None)
    for each in values:
        if (
            first
            and each.type != UNKNOWN
            and (each.type.category, each.type.enum) != (first.type.category, first.type.enum)
        ):
            raise _missing(first, symbol, each)
    kind = common_type(values, symbol).base
    if kind == RECORD:
        if len({len(each.items) for each in values}) > 1:
            raise PostgresError("42601", "unequal number of entries in row expressions")
        columns = [operands(column, symbol) for column in zip(*(x.items for x in values), strict=True)]
        return [Value(Node("tuple", expressions=list(row)), RECORD) for row in zip(*columns, strict=True)]
    is_ordered = symbol not in ("=", "<>")
    meaning = meanings.common(values) if meanings.has_strings(kind) else None
    if meaning and (keys := _string_keys(values, kind, meaning, is_ordered=is_ordered)):
        return keys
    if kind.enum or kind.category in rules.KEYS:
        values, meaning = [scalar(converted(each, kind)) for each in values], meanings.common(values)
        if kind.name == "jsonb":
            values = [replace(each, meaning=meaning) for each in values]
        return [keyed(each, is_ordered=is_ordered) for each in values]
    if ignores_spaces(values):
        return [each if each.type.name == "bpchar" else converted(each, BPCHAR) for each in values]
    if kind.category == "string" and kind.name != "name":
        kind = TEXT
        values = [verbatim(each, TEXT) for each in values]
    if kind.is_float:  # The store would read a float parameter as a decimal.
        values = [converted(x, FLOAT8) if x.type.data_type.is_wide_decimal else x for x in values]
    kind = NUMERIC if kind == VARDECIMAL else kind
    is_converted = kind.category in ("time", "network")
    return [converted(each, kind) if each.type == UNKNOWN or is_converted else each for each in values]


def _string_keys(values: Sequence[Value], kind: Type, meaning: Meaning, *, is_ordered: bool) -> list[Value]:
    """Return the keys by which the strings of a followed table compare, or nothing if they need none."""
    if not meanings.has_key(meaning, is_ordered=is_ordered):
        # A constant can be spelled in other ways than the source prints it.
        if not meaning.source_type or all(map(meanings.source_type, values)):
            return []
        if meaning.source_type != meanings.MONEY:
            raise meanings.refusal(meaning.source_type, "comparison with a constant")
    kind = BPCHAR if ignores_spaces(values) else kind if kind.is_array else TEXT
    strings = [scalar(each if each.type.base == kind else converted(each, kind)) for each in values]
    return [meanings.key(each, meaning, is_ordered=is_ordered) for each in strings]


def operands(values: Sequence[Value], symbol: str) -> list[Node]:
    """Return the operands of a comparison, with bare literals where a column gives their type."""
    values = comparable(values, symbol)
    if cheaper := rules.OPERANDS.apply(values[0].type.category, values):
        return list(cheaper)
    has_column = any(not each.bare and not each.parameter and each.node.key != "slot" for each in values[:2])
    return [each.bare if has_column and each.bare else each.node for each in values]


def compared(a: Value, symbol: str, b: Value) -> Value:
    """Bind a comparison."""
    if symbol not in ("=", "<>") and (keys := rows.ordering_keys(a, b)):
        return predicate(binary(keys[0], symbol, keys[1]))
    a, b = rows.expanded(a), rows.expanded(b)
    if _are_composites((a, b)):
        return predicate(_composites_compared(a, symbol, b))
    x, y = operands((a, b), symbol)
    return predicate(binary(x, symbol, y))


def distinct(a: Value, b: Value, *, is_negated: bool = False) -> Node:
    """Bind IS [NOT] DISTINCT FROM."""
    a, b = rows.expanded(a), rows.expanded(b)
    if a.type == b.type == RECORD:
        tests = [distinct(x, y) for x, y in _field_pairs(a, b)]
        test = connected("or", [binary(_is_null(a), "<>", _is_null(b)), *tests])
    elif (a.is_null or b.is_null) and any(x.type == RECORD or meanings.is_composite(x) for x in (a, b)):
        test = Node("not", this=_is_null(b if a.is_null else a))
    else:
        x, y = operands((a, b), "=")
        return Node("nullsafeeq" if is_negated else "nullsafeneq", this=x, expression=y)
    return predicate(test, is_negated=is_negated).node


def _are_composites(values: Sequence[Value]) -> bool:
    """Return whether values are rows, and not all of them row constructors."""
    return all(each.type == RECORD for each in values) and any(each.absence for each in values)


def _field_pairs(a: Value, b: Value) -> list[tuple[Value, Value]]:
    if len(a.items) != len(b.items):
        raise PostgresError("42601", "unequal number of entries in row expressions")
    return list(zip(a.items, b.items, strict=True))


def _is_null(value: Value) -> Node:
    """Return the test for the null value, which a row of null fields is not."""
    if value.type == RECORD:
        return value.absence or literal(False)
    return Node("is", this=scalar(value).node, expression=literal(None))


def _composites_compared(a: Value, symbol: str, b: Value) -> Node:
    """Compare composite values, in which a null field equals another and is greater than any value."""
    pairs = _field_pairs(a, b)
    if symbol in ("=", "<>"):
        # A plain equality can be the key of a join.
        tests = [
            compared(x, "=", y).node if x.is_required and y.is_required else distinct(x, y, is_negated=True)
            for x, y in pairs
        ]
        result = predicate(connected("and", tests), is_negated=symbol == "<>").node
    else:
        branches = []
        for x, y in pairs:
            decision = function("coalesce", compared(x, symbol, y).node, _is_null(y if "<" in symbol else x))
            branches.append(Node("if", this=distinct(x, y), true=decision))
        result = Node("case", ifs=branches, default=literal("=" in symbol))
    if absences := [each for each in map(_is_null, (a, b)) if each.key != "literal"]:
        are_present = Node("not", this=connected("or", absences))
        return Node("case", ifs=[Node("if", this=are_present, true=result)])
    return result


def between(value: Value, low: Value, high: Value) -> Node:
    """Bind BETWEEN, whose comparisons are typed separately."""
    if value.type == RECORD:
        return connected("and", (compared(value, ">=", low).node, compared(value, "<=", high).node))
    (x, a), (y, b) = operands((value, low), ">="), operands((value, high), "<=")
    if x.equals(y):
        return Node("between", this=x, low=a, high=b)
    return connected("and", (binary(x, ">=", a), binary(y, "<=", b)))


def among(value: Value, items: Sequence[Value]) -> Node:
    """Bind IN with a list."""
    if rows.is_stored(value):
        value, items = rows.expanded(value), list(map(rows.expanded, items))
    if _are_composites((value, *items)):
        return connected("or", [compared(value, "=", each).node for each in items])
    constants = [each for each in items if each.literal or each.parameter]
    if value.type == FLOAT4 and len(constants) > 1 and all(x.type != FLOAT8 for x in constants):
        # Several constants take their common type with the value, whereas a single one is a double.
        items = [
            converted(x, FLOAT4) if x.literal or (x.parameter and x.type == NUMERIC) else x for x in items
        ]
    first, *rest = operands((value, *items), "=")
    return Node("in", this=first, expressions=rest)


def chosen(choices: Sequence[Value], place: str, build: Callable[[Sequence[Value]], Node]) -> Value:
    """Bind an expression that yields one of its operands, such as CASE."""
    values, kind = unified(loose_constants.adapted_operands(choices, [BYTEA]), place)
    meaning = meanings.common(choices) if meanings.has_strings(kind) else None
    if meaning and meaning.source_type == meanings.MONEY:  # A constant must be printed as an amount.
        values = [meanings.restored(meanings.reversible_key(x, meaning).node, kind, meaning) for x in values]
    if all(each.is_null or each.node.key == "placeholder" for each in values):
        # If the parameters are NULL too, nothing else shows the store the type.
        values = [x if x.is_null else replace(x, node=cast(x.node, kind).node) for x in values]
    result = Value(build(values), kind, is_wide=kind.is_integer and any(each.is_wide for each in values))
    result.meaning = meaning
    if kind.name == "jsonb" and all(each.is_normal for each in values):
        result.normal = result.node
    if kind == BPCHAR:
        result.shown = build([converted(padded(each), TEXT) for each in choices])
    return result


def like(value: Value, key: str, pattern: Value, escape: Value | None = None) -> Node:
    """Bind ``like`` or ``ilike``."""
    value, pattern = as_written.operands((value, pattern))
    if not {value.type.category, pattern.type.category} <= {"string", "unknown"}:
        raise _missing(value, key.upper(), pattern)
    if escape and not escape.literal:
        raise unsupported("an ESCAPE that is not a literal")
    character = escape.literal.pinned() if escape and escape.literal else "\\"
    # Only a pattern without ESCAPE becomes a range scan.
    is_plain = character == "\\" and pattern.literal and character not in pattern.literal.text
    tested, matched = padded(scalar(value)).node, scalar(pattern).node
    meaning = meanings.of_match(value, pattern)
    key = "ilike" if meaning and meaning.source_type == meanings.CITEXT else key
    collation = meanings.rules_of(meaning)
    if collation.is_loose:
        raise unsupported("LIKE with a nondeterministic collation")
    if key == "ilike" and collation.cases and not (escape and character.isalpha()):
        tested, matched = (meanings.case_changed("lower", each, meaning) for each in (tested, matched))
        key = "like"
    node = Node(key, this=tested, expression=matched)
    if character and not is_plain:
        node.args["escape"] = literal(character)
    return node


def _bitwise(a: Value, symbol: str, b: Value) -> Value:
    """Bind ``&`` or ``|``."""
    known = [each.type for each in (a, b) if each.type != UNKNOWN]
    if not known or not all(each.is_integer for each in known):
        raise _missing(a, symbol, b)
    (a, b), kind = unified((a, b), symbol)
    node = function("bitand" if symbol == "&" else "bitor", a.node, b.node)
    return Value(node, kind, is_wide=a.is_wide or b.is_wide)


def prefixed(symbol: str, value: Value) -> Value:
    """Bind a prefix operator that no family has."""
    if symbol != "~" or not value.type.is_integer:
        raise PostgresError("42883", f"operator does not exist: {symbol:.60} {value.type}")
    return Value(binary(literal(-1), "-", value.node), value.type, is_wide=value.is_wide)


def other(a: Value, symbol: str, b: Value) -> Value:
    """Bind an operator that is no comparison, LIKE or arithmetic."""
    if symbol not in ("||", "&", "|"):
        raise _missing(a, symbol, b)
    return (_concatenated if symbol == "||" else _bitwise)(a, symbol, b)


def _concatenated(a: Value, _symbol: str, b: Value) -> Value:
    a, b = loose_constants.adapted_operands((a, b), [BYTEA])
    kinds = {a.type.category, b.type.category}
    kind = BYTEA if "bytea" in kinds and "string" not in kinds else TEXT
    is_printable = kinds & {"string", "unknown"} or kinds <= _CONCATENATED
    if "array" in kinds or not (is_printable or kinds == {"bytea"}):
        raise _missing(a, "||", b)
    left = converted(a, kind)
    if kind == BYTEA:
        left = cast(left.node, BYTEA)  # A write would take two parameters for strings.
    return Value(binary(left.node, "||", converted(b, kind).node), kind)


def positive(value: Value) -> Value:
    """Bind a prefix plus, which as in SQLite also accepts a string."""
    if value.type.category not in ("number", "string") and value.type.name != "interval":
        raise PostgresError("42883", f"operator does not exist: + {value.type}")
    return replace(value, name="")


def negated(value: Value) -> Value:
    """Bind a prefix minus."""
    if value.type.category != "number":
        raise PostgresError("42883", f"operator does not exist: - {value.type}")
    if value.literal:
        return number(replace(value.literal, sign="" if value.literal.sign else "-"))
    return Value(Node("neg", this=value.node), value.type.base, is_wide=value.is_wide)


def arithmetic(a: Value, symbol: str, b: Value) -> Value:
    """Bind ``+``, ``-``, ``*``, ``/`` and ``%`` on integers and numerics, and ``%`` on floats."""
    kinds = {a.type.category, b.type.category}
    if kinds == {"unknown"}:
        raise PostgresError("42725", f"operator is not unique: unknown {symbol} unknown", hint="Add a cast.")
    if not kinds <= {"number", "unknown"}:
        raise _missing(a, symbol, b)
    kind = common_type((a, b), symbol).base
    if kind.is_float:  # Only the remainder is left, which PostgreSQL lacks.
        a, b = (cast(converted(each, FLOAT8).node, FLOAT8) for each in (a, b))
        return Value(binary(a.node, symbol, b.node), FLOAT8)
    a, b = (converted(x, NUMERIC if kind == VARDECIMAL else kind) if x.type == UNKNOWN else x for x in (a, b))
    if kind.name == "numeric":
        return numerics.arithmetic(a, symbol, b)
    node = binary(a.node, symbol, b.node)
    is_wide = kind.is_integer and kind != INT8 and (symbol in "+-*" or a.is_wide or b.is_wide)
    return Value(node, kind, is_wide=is_wide)
