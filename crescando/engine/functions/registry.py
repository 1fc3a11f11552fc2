"""`Function`, which describes a scalar function to every layer, and the tables that `register` fills."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from functools import cached_property, partial
from typing import Any, NamedTuple

from crescando.engine.functions.stored import exact_number
from crescando.engine.statement.functions import OPERATORS, Operator, Types, type_error
from crescando.schema import DataType


class Signature(NamedTuple):
    """The argument types and the result type of a call, as PostgreSQL reports them.

    An integer argument stands for any integer, and a FLOAT64 argument for any number. The engine computes an
    integer result as INT64.
    """

    arguments: tuple[DataType, ...]
    result: DataType


def takes(*arguments: DataType, returns: DataType, optional: int = 0) -> list[Signature]:
    """Return the signatures of a function whose last `optional` arguments can be omitted."""
    return [Signature(arguments[:n], returns) for n in range(len(arguments) - optional, len(arguments) + 1)]


@dataclass(frozen=True)
class Function:
    """A deterministic function of one or more arguments, which is NULL if any of them is.

    Attributes
    ----------
    operator : str
        The name in the log and the catalog. It is permanent: a changed meaning needs a new entry.
    parameters, description : str
        The parameter list and one line of Markdown, for the manual.
    signatures : sequence of Signature
        The first one that fits applies. The first of the longest gives untyped arguments their types.
    scalar : callable
        Takes stored values, never NULL, and returns a stored value or a `Cause`. It must not raise.
    names : tuple of str, optional
        The names in the store's SQL and in expression strings; by default `operator`.
    postgres : tuple of str
        The names in PostgreSQL's dialect, if the function means the same there.
    can_fail : bool
        Whether `scalar` can return a `Cause`.
    size : callable, optional
        Estimates the bytes of a result that can be much longer than the arguments. It receives the bytes of
        each string argument and the value of each integer argument, as floats or arrays.
    vector : callable, optional
        Takes a `Value` per argument and returns `vectors.Computed`. Without it, or if it returns None, the
        scan calls `scalar` once per distinct combination of arguments.
    duckdb : str or callable, optional
        A template for exactly the same function, with ``{}`` for the next argument, ``{all}`` for all and
        ``{type}`` for the result type; or a function of the argument types that returns one, or None.
        Without a template, DuckDB calls back into the engine.
    is_generic : bool
        Whether `scalar` receives the argument types before the values, and numbers are left unconverted.
    typing : callable, optional
        Replaces `signatures` as the typing rule, for a result type that depends on a decimal's scale.
    constant_types : tuple, optional
        Replaces `argument_types` as the types of untyped constants; see `Operator`.
    expects : str
        Describes the arguments in a type error, instead of `argument_types`.
    """

    operator: str
    parameters: str
    description: str
    signatures: Sequence[Signature]
    scalar: Callable[..., Any]
    _: KW_ONLY
    names: tuple[str, ...] | None = None
    postgres: tuple[str, ...] = ()
    can_fail: bool = True
    size: Callable[..., Any] | None = None
    vector: Callable[..., Any] | None = None
    duckdb: str | Callable[[Types], str | None] | None = None
    is_generic: bool = False
    typing: Callable[[str, Types], DataType] | None = None
    constant_types: tuple[DataType | None, ...] | None = None
    expects: str = ""

    @cached_property
    def argument_types(self) -> tuple[DataType, ...]:
        """The type that an untyped parameter takes in each position."""
        return max((each.arguments for each in self.signatures), key=len)

    @cached_property
    def takes_floats(self) -> bool:
        """Whether some arguments are converted to float64 before the call."""
        return not self.is_generic and any(DataType.FLOAT64 in each.arguments for each in self.signatures)

    def signature(self, types: Types) -> Signature:
        """Return the signature for these argument types; raise `TypeMismatchError` if there is none."""
        for each in self.signatures:
            if len(each.arguments) == len(types) and all(map(_accepts, each.arguments, types)):
                return each
        names = ", ".join("integer" if kind.is_integer else kind.value for kind in self.argument_types)
        raise type_error(self.operator, types, self.expects or f"({names})")

    def on_values(self, types: Types) -> Callable[..., Any]:
        """Return the implementation for single stored values of these types."""
        if not self.takes_floats:
            return partial(self.scalar, types) if self.is_generic else self.scalar
        wanted = self.signature(types).arguments
        return lambda *values: self.scalar(*map(_converted, values, types, wanted))


def _accepts(wanted: DataType, kind: DataType) -> bool:
    if wanted is DataType.FLOAT64:
        return kind.is_number
    return kind is wanted or (wanted.is_integer and kind.is_integer)


def _converted(value: Any, kind: DataType, wanted: DataType) -> Any:
    return float(exact_number(value, kind)) if wanted is DataType.FLOAT64 else value


def _widened(kind: DataType) -> DataType:
    return DataType.INT64 if kind.is_integer else kind


FUNCTIONS: dict[str, Function] = {}
"""By operator name."""

GROWING: set[str] = set()
"""The operators with a `Function.size`."""

_FAMILY_OF: dict[str, str] = {}
_NAMES: dict[str, dict[str, Function]] = {"crescando": {}, "postgres": {}}


def by_name(dialect: str) -> Mapping[str, Function]:
    """Return the functions of the dialect ``"crescando"`` or ``"postgres"`` by their SQL names."""
    return _NAMES[dialect]


def register(family: str, *functions: Function) -> None:
    """Add functions to the allow-list, the dialects, and the manual's table of `family`."""
    for function in functions:
        op = function.operator
        names = {"crescando": (op,) if function.names is None else function.names}
        names["postgres"] = function.postgres
        if op in OPERATORS or any(name in _NAMES[key] for key in names for name in names[key]):
            raise ValueError(f"function {op!r} has a name that is already in use; choose another")
        OPERATORS[op], FUNCTIONS[op], _FAMILY_OF[op] = _operator(function), function, family
        for dialect, listed in names.items():
            _NAMES[dialect].update(dict.fromkeys(listed, function))
        if function.size is not None:
            GROWING.add(op)


def _operator(function: Function) -> Operator:
    counts = [len(each.arguments) for each in function.signatures]
    constants = function.constant_types
    return Operator(
        function.operator,
        (min(counts), max(counts)),
        function.typing or (lambda _, types: _widened(function.signature(types).result)),
        tuple(map(_widened, function.argument_types)) if constants is None else constants,
    )


def reference_table(family: str) -> str:
    """Return the manual's table of the functions in a family that have SQL names, in Markdown."""
    rows = ["| Function | Result | Description | Aliases |", "| --- | --- | --- | --- |"]
    for op, function in FUNCTIONS.items():
        names = [name for name, each in _NAMES["crescando"].items() if each is function]
        if names and _FAMILY_OF[op] == family:
            results = list(dict.fromkeys(_widened(each.result).value for each in function.signatures))
            if len(results) > 1 and all(each.result is each.arguments[0] for each in function.signatures):
                results = [f"as `{function.parameters.partition(',')[0].rstrip('[')}`"]
            call, aliases = f"`{names[0]}({function.parameters})`", ", ".join(f"`{x}`" for x in names[1:])
            rows.append(f"| {call} | {' or '.join(results)} | {function.description} | {aliases} |")
    return "\n".join(rows)
