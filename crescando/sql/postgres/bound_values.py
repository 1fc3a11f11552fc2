"""A bound expression with its PostgreSQL type, and the literals and parameters that it depends on."""

from collections.abc import Callable, Sequence
from enum import IntEnum
from functools import partial
from typing import Any, NamedTuple

from msgspec import Struct, field

from crescando.catalog.originals import Original
from crescando.errors import PostgresError
from crescando.schema import DataType
from crescando.sql.constant import Numeral
from crescando.sql.postgres.types import (
    Type,
)
from crescando.sql.routines import SystemSession
from crescando.sql.tree import Node

Inspection = tuple[Callable[[str], object], object]
"""A function of a literal, and the result on which a translation relies."""

Render = Callable[[str], Node]
Derivation = Callable[[list[Any], SystemSession | None], Any]


_ABSENT = Node("absent")

Skips = list[Callable[[list[Any]], bool]]
"""Tests of the parameter values, each of which can make one use of a derived parameter unreachable."""


class _DerivedParameter(NamedTuple):
    """A `Derivation` that yields NULL, and so cannot fail, if all its uses are unreachable."""

    number: int
    derivation: Derivation
    uses: list[Skips]

    def value(self, parameters: list[Any], session: SystemSession | None) -> Any:
        """See `Derivation`."""
        for skips in self.uses:
            if not (skips and any(is_skipped(parameters) for is_skipped in skips)):
                return self.derivation(parameters, session)
        return None


class Inputs(Struct):
    """The literals and parameters of the statement that is being bound."""

    parameters: dict[int, Type]
    n_parameters: int = 0
    derived: list[Derivation] = field(default_factory=list)
    derived_uses: list[Skips] = field(default_factory=list)
    """One entry for each call of `derive`."""
    pinned: set[int] = field(default_factory=set)
    """The offsets of the literals on whose values the tree depends."""
    positions: set[int] = field(default_factory=set)
    """The offsets of the numbers that stand for outputs, as in ``GROUP BY 1``."""
    checks: list[Callable[[list[Any]], None]] = field(default_factory=list)
    """Functions that validate or convert the parameter values in place."""
    is_stored: bool = False
    """Whether the catalog will store the expressions."""
    originals: list[Original] = field(default_factory=list)
    literal_types: dict[int, Type] = field(default_factory=dict)
    """In stored expressions, the type that each string is read as, by its offset."""
    inspections: dict[int, list[Inspection]] = field(default_factory=dict)
    compared: set[int] = field(default_factory=set)
    """The offsets of the literals that `is_same` has compared. Those with one spelling must remain equal."""
    conversions: list[Node] = field(default_factory=list)
    """The expressions that read a constant string as another type."""
    guards: list[Node] = field(default_factory=list)
    """The distinct conditions under which the parameters that `branches` has derived are NULL."""
    unnormalised_types: set[Type] = field(default_factory=set)
    """The types whose columns are compared with constants as strings; see `as_written`."""
    _by_derivation: dict[object, _DerivedParameter] = field(default_factory=dict)

    def derive(self, derivation: Derivation) -> int:
        """Return the index of a parameter that is computed from the others or from the session.

        Equal functions, and partial ones with equal arguments, share a parameter. An output thus matches its
        copy in GROUP BY.
        """
        key = (derivation.func, derivation.args) if isinstance(derivation, partial) else derivation
        if (found := self._by_derivation.get(key)) is None:
            number = self.n_parameters + len(self.derived)
            found = self._by_derivation[key] = _DerivedParameter(number, derivation, [])
            self.derived.append(found.value)
        found.uses.append([])
        self.derived_uses.append(found.uses[-1])
        return found.number


class LiteralSlot(Struct, frozen=True, eq=False):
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

    def inspected[T](self, inspect: Callable[[str], T]) -> T:
        """Return a property of the string, and make the tree specific to strings that share it."""
        result = inspect(self.text)
        self.inputs.inspections.setdefault(self.start, []).append((inspect, result))
        return result


def rendered(slot: Node, text: str | None = None) -> Node:
    """Return what a slot stands for, or what it would for another literal."""
    source, render = slot.value
    try:
        node: Node = render(source.sign + (source.text if text is None else text))
    except PostgresError as error:
        # PostgreSQL locates only the errors of a string's input function.
        if error.sqlstate in ("22P02", "22007", "22008"):
            error.position = slot.start + 1
        raise
    node.start = slot.start
    return node


def resolved(node: Node) -> Node:
    """Return a tree without slots, which pins their literals."""

    def fill(slot: Node) -> Node:
        return rendered(slot, slot.value[0].pinned())

    return node.filled(fill)


def is_same(first: Node, second: Node) -> bool:
    """Return whether two bound expressions of a query are the same."""
    pending: list[tuple[Any, Any]] = [(first, second)]
    seen = set[tuple[Node, Node]]()
    while pending:
        a, b = pending.pop()
        if isinstance(a, Node) and isinstance(b, Node):
            if a is b or (a, b) in seen:
                continue
            seen.add((a, b))
            a, b = a.unnest(), b.unnest()
            if a.key != b.key:
                return False
            if a.key == "slot":
                if not _is_same_slot(a, b):
                    return False
            else:
                pending += [(a.args.get(name), b.args.get(name)) for name in a.args | b.args]
                pending.append((a.value, b.value))
        elif isinstance(a, list) and isinstance(b, list) and len(a) == len(b):
            pending += zip(a, b, strict=True)
        elif not is_same_constant(a, b):
            return False
    return True


def is_same_constant(a: Any, b: Any) -> bool:
    """Return whether two values have the same type, value and scale."""
    return type(a) is type(b) and a == b and not (isinstance(a, Numeral) and a.exact.compare_total(b.exact))


def _is_same_slot(first: Node, second: Node) -> bool:
    """Compare two literals, and record what the result depends on."""
    (a, render_a), (b, render_b) = first.value, second.value
    are_equal = is_same(rendered(first), rendered(second))
    is_copy = (a.sign, a.text) == (b.sign, b.text) and _is_same_function(render_a, render_b)
    if min(a.start, b.start) < 0 or (are_equal and not is_copy):
        a.inputs.pinned.update((a.start, b.start))
    a.inputs.compared.update(each.start for each in (a, b) if each.start >= 0)
    return are_equal


def _is_same_function(a: object, b: object) -> bool:
    if isinstance(a, partial) and isinstance(b, partial):
        return a.func is b.func and all(map(_is_same_function, a.args, b.args))
    return a == b


def is_draw(node: Node) -> bool:
    """Return whether a node calls a function that returns random values."""
    return node.key == "function" and node.this in ("random", "gen_random_uuid")


class Strength(IntEnum):
    """Where a collation comes from. The strongest among the operands of an expression applies."""

    DEFAULT = 0
    COLUMN = 1
    CLAUSE = 2


class Meaning(NamedTuple):
    """What decides how a string compares: its collation, and its `ColumnDef.source_type`."""

    collation: str
    strength: Strength
    source_type: str = ""


class Value(Struct, eq=False):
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
    literal: LiteralSlot | None = None
    parameter: tuple[Inputs, int] | None = None
    items: Sequence[Value] = ()
    """The elements of a row or array."""
    is_wide: bool = False
    """Whether the store computes it in 64 bits although its type has fewer."""
    is_required: bool = False
    """Whether it is a NOT NULL column."""
    origin: tuple[int, int] = (0, 0)
    """The OID of its table and its number, if it is a column."""
    absence: Node | None = None
    """For the whole row of a table, the condition under which an outer join has made it NULL."""
    meaning: Meaning | None = None
    """For a string or an array of them; see `meanings`."""
    domain: str = ""
    """The domain that it has on its source; see `source_domains`."""
    normal: Node | None = None
    """`node`, if that yields ``jsonb`` in its text form. A copy with another node thus loses the mark."""
    frame_type: DataType | None = None
    """For a computed ``numeric``, the type that data frames use instead; see `frame_types`."""

    @classmethod
    def of(cls, kind: Type, name: str = "", items: Sequence[Value] = ()) -> Value:
        """Return a value without an expression of its own."""
        return cls(_ABSENT, kind, name, items=items)

    def reference(self, name: str = "", node: Node = _ABSENT) -> Value:
        """Return a value of the same type and meaning, for a column that holds this one."""
        normal = node if self.normal is self.node else None
        return Value(
            node,
            self.type,
            name,
            meaning=self.meaning,
            domain=self.domain,
            normal=normal,
            frame_type=self.frame_type,
        )

    @property
    def is_normal(self) -> bool:
        """Whether a ``jsonb`` value has its text form. The Python API stores a document as it was written."""
        return self.normal is self.node or (self.bare or self.node).key in ("slot", "null")

    @property
    def is_listed(self) -> bool:
        """Whether this is an array that is still the list of its `items`."""
        return self.type.is_array and self.node is _ABSENT

    @property
    def is_null(self) -> bool:
        """Whether this is the constant NULL."""
        return (self.bare or self.node).key == "null"

    def constant(self) -> int | None:
        """Return the value if this is an integer literal."""
        if self.literal and self.type.is_integer:
            return int(self.literal.sign + self.literal.pinned())
        return None
