"""Bound expressions with their PostgreSQL types, and the conversions between types."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from decimal import Decimal
from functools import partial
from typing import Any

from crescando.errors import PostgresError
from crescando.schema import DIGITS_MAX
from crescando.sql.constant import Numeral
from crescando.sql.postgres import literals
from crescando.sql.postgres.inputs import DESCRIBED
from crescando.sql.postgres.inputs.arrays import split_array
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.types import (
    APPROXIMATE,
    BOOL,
    FLOAT4,
    FLOAT8,
    INT4,
    INTERVAL,
    NUMERIC,
    RANKS,
    TEXT,
    UNKNOWN,
    Type,
)
from crescando.sql.tree import Node, binary, function
from crescando.sql.tree import literal as constant

Render = Callable[[str], Node]
SessionFunction = Callable[[str, Sequence[Any]], Any]
"""Evaluates a function such as ``current_user``, given its name and arguments."""
Derivation = Callable[[list[Any], SessionFunction], Any]


_ABSENT = Node("absent")


@dataclass
class Inputs:
    """The literals and parameters of the statement that is being bound."""

    parameters: dict[int, Type]
    n_parameters: int = 0
    derived: list[Derivation] = field(default_factory=list)
    pinned: set[int] = field(default_factory=set)
    """The offsets of the literals on whose values the tree depends."""
    checks: list[Callable[[list[Any]], None]] = field(default_factory=list)
    """Functions that validate or convert the parameter values in place."""

    def derive(self, derivation: Derivation) -> int:
        """Add a parameter that is computed from the others or from the session, and return its index."""
        self.derived.append(derivation)
        return self.n_parameters + len(self.derived) - 1


@dataclass(frozen=True, slots=True)
class Literal:
    """A number or string at an offset of the statement; -1 if the binder made it."""

    inputs: Inputs
    text: str
    start: int = -1
    sign: str = ""

    def slot(self, render: Render) -> Node:
        """Return a stand-in for ``render(text)``, so that the tree can also serve other values."""
        return Node("slot", self.start, (self, render))

    def pinned(self) -> str:
        """Return the string without `sign`, and make the tree specific to it."""
        self.inputs.pinned.add(self.start)
        return self.text


def rendered(slot: Node, text: str | None = None) -> Node:
    """Return what a slot stands for, or what it would for another literal."""
    source, render = slot.value
    node: Node = render(source.sign + (source.text if text is None else text))
    node.start = slot.start
    return node


def resolved(node: Node) -> Node:
    """Return a tree without slots, which pins their literals."""

    def fill(slot: Node) -> Node:
        return rendered(slot, slot.value[0].pinned())

    return node.filled(fill)


@dataclass(slots=True)
class Value:
    """An expression of the store's tree, with its PostgreSQL type."""

    node: Node
    type: Type
    name: str = ""
    """The name of an output column with this expression."""
    is_name_weak: bool = False
    bare: Node | None = None
    """A literal without its cast, for places where the store infers the type and shares the plan."""
    shown: Node | None = None
    """For a character string whose rows differ in padding, the expression that keeps the padding."""
    literal: Literal | None = None
    parameter: tuple[Inputs, int] | None = None
    items: Sequence[Value] = ()
    """The elements of a row or array, or the months and microseconds of an interval."""
    is_wide: bool = False
    """Whether the store computes it in 64 bits although its type has fewer."""
    is_total: bool = False
    """Whether it is a sum of bigints: a numeric, which `bare` computes more cheaply as an integer."""
    is_nearest: bool = False
    """Whether it is an approximate numeric that was rounded only once."""
    quotient: tuple[Value, Value] | None = None
    """The dividend and divisor, if both are exact."""
    is_required: bool = False
    """Whether it is a NOT NULL column."""
    origin: tuple[int, int] = (0, 0)
    """The OID of its table and its number, if it is a column."""

    @classmethod
    def of(cls, kind: Type, name: str = "", items: Sequence[Value] = ()) -> Value:
        """Return a value without an expression of its own."""
        return cls(_ABSENT, kind, name, items=items)

    @property
    def is_null(self) -> bool:
        """Whether this is the constant NULL."""
        return (self.bare or self.node).key == "null"

    def constant(self) -> int | None:
        """Return the value if this is an integer literal."""
        if self.literal and self.type.is_integer:
            return int(self.literal.sign + self.literal.pinned())
        return None


NULL = Value(constant(None), UNKNOWN)


def number(literal: Literal) -> Value:
    """Return the value of a number literal."""
    kind = Type(literals.number_type(literal.text))
    if kind.is_integer:
        return Value(literal.slot(_integer), kind, literal=literal)
    bare = literal.slot(partial(literals.reader(kind), kind))
    return Value(literal.slot(literals.exact), kind, bare=bare, literal=literal)


def _integer(text: str) -> Node:
    return constant(int(text))


def string(literal: Literal) -> Value:
    """Return the value of a string literal, whose type depends on its use."""
    return Value(literal.slot(constant), UNKNOWN, literal=literal)


def parameter(inputs: Inputs, index: int, kind: Type) -> Value:
    """Return the value of a parameter."""
    return Value(Node("placeholder", -1, index), kind, parameter=(inputs, index))


def interval(months: Node, micros: Node) -> Value:
    """Return an interval from its parts."""
    return Value.of(INTERVAL, items=(Value(months, INT4), Value(micros, INT4)))


def cast(node: Node, kind: Type) -> Value:
    """Apply the store's own cast."""
    return Value(literals.cast_node(node, kind.data_type), kind)


def numeral(digits: str) -> Node:
    """Return a constant with a decimal point."""
    return constant(Numeral(Decimal(digits)))


def scalar(value: Value) -> Value:
    """Return a value that can be selected or passed on: of a known type, and no row, array or interval."""
    if value.type.category in ("interval", "record", "array"):
        hint = "Use extract(epoch FROM ...)." if value.type == INTERVAL else ""
        raise unsupported(f"a value of type {value.type} in this place", hint)
    return replace(converted(value, TEXT), name=value.name) if value.type == UNKNOWN else value


def range_checked(value: Value) -> Value:
    """Make a computed integer report an overflow of its PostgreSQL type."""
    return replace(cast(value.node, value.type), name=value.name) if value.is_wide else value


def round_even(value: Value) -> Node:
    """Round a float to a whole number with ties to even; the store rounds them away from zero."""
    x, two = value.node, constant(2)
    is_tie = binary(function("abs", binary(x, "-", function("trunc", x))), "=", numeral("0.5"))
    even = binary(two, "*", function("round", binary(x, "/", two)))
    return Node("case", ifs=[Node("if", this=is_tie, true=even)], default=function("round", x))


def tolerant(value: Value, places: int | Node = 0, direction: str = "") -> Node:
    """Move a float past its likely error, so that the error cannot decide a rounding to `places`.

    `direction` is "+" or "-"; by default it is away from zero.
    """
    x, is_inexact = value.node, value.type.is_approximate or (value.type == FLOAT8 and not value.parameter)
    # With variable places, the store rounds the binary value, in which even the nearest float misses a tie.
    if not is_inexact or (value.is_nearest and isinstance(places, int)):
        return x
    # The lower limit covers cancellation, as in (a / b - 1) * 100; the upper one protects large values.
    low, high = (
        constant(float(f"1e{-places - n}"))
        if isinstance(places, int)
        else function("power", constant(10), binary(Node("neg", this=places), "-", constant(n)))
        for n in (11, 3)
    )
    margin = function(
        "least", function("greatest", binary(function("abs", x), "*", constant(2e-15)), low), high
    )
    return binary(x, direction or "+", margin if direction else binary(function("sign", x), "*", margin))


def _typed(value: Value, kind: Type) -> Value:
    """Assign a type to NULL, a literal or a parameter."""
    if value.parameter:
        inputs, index = value.parameter
        if kind == INTERVAL:
            raise unsupported("a parameter of type interval", "Write $1 * interval '1 second'.")
        known = inputs.parameters.get(index, UNKNOWN)
        known = inputs.parameters[index] = (
            Type(kind.name, is_array=kind.is_array) if known == UNKNOWN else known
        )
        return converted(replace(value, type=known), kind)
    if (literal := value.literal) is None:
        if kind.category in ("interval", "record", "array"):
            raise unsupported(f"NULL of type {kind}")
        return replace(cast(NULL.node, kind), bare=NULL.node)
    if kind == INTERVAL:
        return interval(*map(constant, literals.interval(literal.pinned())))
    if kind.is_array:
        items = [
            NULL if x is None else string(Literal(literal.inputs, x)) for x in split_array(literal.pinned())
        ]
        return converted(Value.of(UNKNOWN._replace(is_array=True), items=items), kind)
    if kind.category == "record":
        raise unsupported("input of a row")
    read = literals.rounded if kind.is_integer and value.type != UNKNOWN else literals.reader(kind)
    bare = literal.slot(partial(read, kind))
    if kind.name == "numeric" and not kind.length:
        return Value(literal.slot(literals.exact), NUMERIC, bare=bare)
    if kind.oid in DESCRIBED or (kind.category == "number" and not kind.is_integer):
        return replace(cast(bare, kind), bare=None if kind == FLOAT4 else bare)
    return Value(bare, kind)


def converted(value: Value, kind: Type) -> Value:
    """Convert a value as an assignment or a cast does. A string that is too long is left as it is."""
    source = value.type
    if source == UNKNOWN or (value.literal and kind.category == "number" and kind != source):
        return _typed(value, kind)
    if source == kind:
        return value
    if source.is_array and kind.is_array:
        if value.parameter and source._replace(is_array=False).category != Type(kind.name).category:
            raise unsupported(f"a cast from {source} to {kind}")
        items = [converted(each, kind._replace(is_array=False)) for each in value.items]
        return replace(value, type=kind, items=items)
    pair = source.category, kind.category
    if pair == ("number", "number"):
        return _number(value, kind)
    if kind.category == "string" and source.category not in ("interval", "record", "array"):
        if source.is_float or source.is_approximate or source.name == "bytea":
            hint = "" if source.name == "bytea" else "Cast it to numeric(p,s) first."
            raise unsupported(
                f"conversion of {'a quotient or mean' if source.is_approximate else source} to a string", hint
            )
        if source == BOOL:
            return Value(binary(constant(""), "||", value.node), kind)
        if source.stored != "text":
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
        source.category == "string"
        and (kind.category == "number" or kind.oid in DESCRIBED)
        and kind != NUMERIC
    ):
        return cast(function("trim", value.node), kind)
    if pair == ("time", "time") or (source, kind) == (BOOL, INT4):
        return cast(value.node, kind)
    if "string" in pair or pair == ("json", "json"):
        raise unsupported(
            f"a cast from {source} to {kind}", "Give a precision and scale." * (kind == NUMERIC)
        )
    raise PostgresError("42846", f"cannot cast type {source} to {kind}")


def _document(kind: Type, index: int, parameters: list[Any], _session: SessionFunction) -> Any:
    value = parameters[index]
    return literals.checked(kind, value) if isinstance(value, str) else value


def _number(value: Value, kind: Type) -> Value:
    source = value.type
    if kind.is_integer:
        if not source.is_integer:
            return cast(round_even(value) if source.is_float else function("round", tolerant(value)), kind)
        if RANKS[source.name] < RANKS[kind.name] and not value.is_wide:
            return replace(value, type=kind, is_wide=False)
    elif kind == NUMERIC and source.name == "numeric":
        return replace(value, type=source.base)
    elif kind == NUMERIC and source.is_float:
        if source == FLOAT4:
            raise unsupported("a cast from real to numeric", "Give a precision and scale.")
        return replace(value, type=APPROXIMATE)
    elif kind.length and kind.scale < DIGITS_MAX and (source.is_float or source.is_approximate):
        # The store's cast rounds the binary value, which turns 2.675 into 2.67; trunc uses the printed one.
        finer = Type("numeric", DIGITS_MAX, kind.scale + 1)
        cut = function("trunc", tolerant(value, kind.scale), constant(finer.scale))
        return cast(cast(cut, finer).node, kind)
    return cast(value.node, kind)


def explicitly(value: Value, kind: Type) -> Value:
    """Convert a value as CAST does, which truncates strings."""
    if kind.category != "string" or not kind.length:
        return converted(value, kind)
    cut = function("left", converted(value, kind.base).node, constant(kind.length))
    return Value(function("rtrim", cut) if kind.name == "bpchar" else cut, kind)


def assigned(value: Value, kind: Type, column: str) -> Value:
    """Convert a value for storage in a column."""
    source = value.type
    if source != UNKNOWN and kind.category not in (source.category, "string"):
        message = f'column "{column}" is of type {kind} but expression is of type {source}'
        raise PostgresError("42804", message, hint="Rewrite or cast the expression.")
    if value.parameter and source == UNKNOWN:
        value = converted(value, kind.base)
    # The store checks the range of integers and rounds constants itself.
    if value.literal and kind == FLOAT4:
        return converted(value, FLOAT8)
    if (value.type.is_integer and kind.is_integer) or (value.parameter and value.type == kind.base):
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
    if len(kinds) == len(values) and len(set(kinds)) == 1:
        return kinds[0]
    if kinds[0].category == "string":
        return kinds[0].base
    widest = max(kinds, key=lambda kind: RANKS[kind.name]).base
    return APPROXIMATE if widest == NUMERIC and APPROXIMATE in kinds else widest


def widened(value: Value, kind: Type) -> Value:
    """Convert a value to a common type, except for a number that the store widens itself."""
    if value.type.category == "number" and kind != FLOAT4 and value.type.is_integer == kind.is_integer:
        return value
    return scalar(converted(value, NUMERIC if kind == APPROXIMATE else kind))


def unified(values: Sequence[Value], place: str) -> tuple[list[Value], Type]:
    """Convert values to their common type."""
    kind = common_type(values, place)
    return [widened(each, kind) for each in values], kind
