"""`Function`, which describes a scalar function to every layer, and the tables that `register` fills."""

from bisect import insort
from collections.abc import Callable, Iterator, Sequence
from dataclasses import KW_ONLY, dataclass
from functools import cached_property, partial
from operator import attrgetter, itemgetter
from types import FunctionType
from typing import TYPE_CHECKING, Any, NamedTuple

from crescando.catalog.datatypes import STORED_AS
from crescando.catalog.datatypes.array_literals import ELEMENTS_MAX
from crescando.common.lazy import LazyTable, lazy_import
from crescando.compute.statement.function_tables import (
    OPERATORS_BY_MODULE,
    OTHER_NAMES_BY_MODULE,
    PACKAGE,
    OperatorTable,
)
from crescando.compute.statement.functions import (
    OPERATORS,
    AllowedOperator,
    Cause,
    Types,
    type_error,
)
from crescando.errors import PostgresError
from crescando.schema import DataType

if TYPE_CHECKING:
    import numpy as np
    from numpy.typing import NDArray

    from crescando.compute.expressions.values import Value
    from crescando.compute.functions.stored import exact_number
else:
    lazy_import(globals(), "crescando.compute.functions.stored", "exact_number")

VARIADIC_MAX = 101

IMPLICIT = {"zone": DataType.STRING}
"""The arguments of an `Overload` that the binder supplies from the session."""


class Signature(NamedTuple):
    """The argument types and the result type of a call, as PostgreSQL reports them.

    An integer argument stands for any integer, and a FLOAT64 argument for any number. The engine computes an
    integer result as INT64.
    """

    arguments: tuple[DataType, ...]
    result: DataType


class Overload(NamedTuple):
    """A function, operator or ``cast`` of PostgreSQL's dialect. Types have their names of ``pg_type``."""

    name: str
    arguments: tuple[str, ...]
    result: str

    @classmethod
    def parse(cls, line: str) -> list[Overload]:
        """Read a line such as ``substr substring: text int4 int4? -> text``."""
        names, _, signature = line.partition(": ")
        *written, _, result = signature.split()
        kinds = tuple(each.rstrip("?") for each in written)
        counts = range(sum(not each.endswith("?") for each in written), len(kinds) + 1)
        return [cls(name, kinds[:n], result) for name in names.split() for n in counts]


class SeriesSize(NamedTuple):
    """A `Function.size` that depends on the values of the arguments. Calling it returns the worst case."""

    lengths: Callable[..., NDArray[np.float64]]
    element_bytes: float

    def __call__(self, *_: object) -> float:
        return self.element_bytes * ELEMENTS_MAX

    def of_values(self, *arguments: Value) -> NDArray[np.float64]:
        """Return the estimated bytes of each row."""
        return self.element_bytes * self.lengths(*arguments)


def takes(*arguments: DataType, returns: DataType, optional: int = 0) -> list[Signature]:
    """Return the signatures of a function whose last `optional` arguments can be omitted."""
    return [Signature(arguments[:n], returns) for n in range(len(arguments) - optional, len(arguments) + 1)]


@dataclass(frozen=True)
class Function:
    """A deterministic function of one or more arguments.

    Attributes
    ----------
    operator : str
        The name in the log and the catalog. It is permanent: a changed meaning needs a new entry.
    parameters, description : str
        The parameter list and one line of Markdown, for the manual.
    signatures : sequence of Signature
        The first one that fits applies. The first of the longest gives untyped arguments their types.
    scalar : callable
        Takes stored values and returns one, None for NULL, or a `Cause`. It may raise only `PostgresError`.
        Values of packed types are unpacked in both directions.
    names : tuple of str, optional
        The names in the store's SQL and in expression strings; by default `operator`.
    postgres : tuple of str
        The names in PostgreSQL's dialect, if the function means the same there.
    overloads : sequence of Overload
        Further calls in that dialect, with its types.
    can_fail : bool
        Whether `scalar` can return a `Cause` or raise.
    accepts_null : bool
        Whether `scalar` is called with None. Otherwise the result is NULL if an argument is.
    is_variadic : bool
        Whether the last argument can be repeated, up to `VARIADIC_MAX` arguments in all.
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
        Replaces `argument_types` as the types of untyped constants; see `AllowedOperator`.
    is_read_only : bool
        Whether its results can differ between hosts, so that no write may use it.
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
    overloads: Sequence[Overload] = ()
    can_fail: bool = True
    accepts_null: bool = False
    is_variadic: bool = False
    size: Callable[..., Any] | None = None
    vector: Callable[..., Any] | None = None
    duckdb: str | Callable[[Types], str | None] | None = None
    is_generic: bool = False
    typing: Callable[[str, Types], DataType] | None = None
    constant_types: tuple[DataType | None, ...] | None = None
    is_read_only: bool = False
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
            wanted = self.extended(each.arguments, len(types))
            if len(wanted) == len(types) and all(map(_accepts, wanted, types)):
                return Signature(wanted, each.result)
        names = ", ".join("integer" if kind.is_integer else kind.value for kind in self.argument_types)
        raise type_error(self.operator, types, self.expects or f"({names})")

    def extended[T](self, arguments: tuple[T, ...], count: int) -> tuple[T, ...]:
        """Repeat the last of `arguments` up to `count`, if the function is variadic."""
        return arguments + arguments[-1:] * (count - len(arguments)) * self.is_variadic

    def on_values(self, types: Types) -> Callable[..., Any]:
        """Return the implementation for single stored values of these types. It never raises."""
        body = partial(self.scalar, types) if self.is_generic else self.scalar
        wanted = self.signature(types).arguments if self.takes_floats else [None] * len(types)
        readers = [
            partial(_as_float, kind)
            if to is DataType.FLOAT64 and not kind.is_float
            else kind.descriptor.unpack
            for kind, to in zip(types, wanted, strict=True)
        ]
        pack, converts = OPERATORS[self.operator].typing(self.operator, types).descriptor.pack, any(readers)

        def call(*values: Any) -> Any:
            try:
                result = body(*(map(_read, readers, values) if converts else values))
                return pack(result) if pack and result is not None and type(result) is not Cause else result
            except PostgresError as error:
                return Cause.of(error)
            except ArithmeticError, AttributeError, LookupError, TypeError, ValueError:
                return Cause.INTERNAL  # A defect must fail its statement, not every replica.

        return call if converts or pack or self.can_fail else body


def _accepts(wanted: DataType, kind: DataType) -> bool:
    if wanted is DataType.FLOAT64:
        return kind.is_number
    if wanted is DataType.FLOAT32:  # Constants, such as NULL, are float64.
        return kind.is_float
    return kind is wanted or (wanted.is_integer and kind.is_integer)


def _read(reader: Callable[[Any], Any] | None, value: Any) -> Any:
    return value if reader is None or value is None else reader(value)


def _as_float(kind: DataType, value: Any) -> float:
    return float(exact_number(value, kind))


def widened(kind: DataType) -> DataType:
    """Return the type in which the engine computes a result."""
    return DataType.INT64 if kind.is_integer else kind


FUNCTIONS = OperatorTable[Function]({})
"""By operator name."""

GROWING: set[str] = set()
"""The operators with a `Function.size`. Like `FAMILY_OF`, it is complete for validated expressions."""

FAMILY_OF: dict[str, str] = {}
NAMES = LazyTable[Function](PACKAGE, OPERATORS_BY_MODULE, OTHER_NAMES_BY_MODULE)
"""By name in the store's SQL."""

OVERLOADS = LazyTable[list[tuple[Overload, Function]]](PACKAGE, OPERATORS_BY_MODULE, OTHER_NAMES_BY_MODULE)
"""By name in PostgreSQL's dialect; sorted, so that the order of imports does not matter."""

_BEGUN: dict[str, Function] = {}
"""The functions by operator, including one that an interrupt has left in only some of the tables."""


def register(family: str, *functions: Function) -> None:
    """Add functions to the allow-list, the dialects, and the manual's table of `family`."""
    for function in functions:
        op = function.operator
        names = (op,) if function.names is None else function.names
        earlier = _BEGUN.get(op)
        is_in_use = op in OPERATORS.entries or any(name in NAMES.entries for name in names)
        if is_in_use and not (earlier and _is_repeated(earlier, function)):
            raise ValueError(f"function {op!r} has a name that is already in use; choose another")
        _BEGUN[op] = function
        if function.size is not None:
            GROWING.add(op)
        allow(family, function)
        NAMES.update(dict.fromkeys(names, function))
        for each in _overloads(function):
            listed = OVERLOADS.entries.setdefault(each.name, [])
            for stale in [x for x in listed if x[1].operator == op and x[1] is not function]:
                listed.remove(stale)
            insort(listed, (each, function), key=itemgetter(0))


def _is_repeated(earlier: Function, function: Function) -> bool:
    """Return whether a module defines a function again, because its first import was interrupted."""
    declaration = attrgetter("names", "parameters", "description", "signatures")
    return bool(declaration(earlier) == declaration(function))


def allow(family: str, function: Function) -> None:
    """Add a function to the allow-list. A thread that finds it in `FUNCTIONS` finds it in all tables."""
    op = function.operator
    FAMILY_OF[op], OPERATORS[op] = family, _operator(function)
    FUNCTIONS[op] = function


def operators_of(family: str) -> list[str]:
    """Return the operators that a family has registered so far."""
    # The copy is atomic. Another thread may be importing another family, or adding a plug-in.
    return [op for op, each in FAMILY_OF.copy().items() if each == family]


def define[F: Callable[..., Any]](
    family: str, operator: str, *lines: str, **options: Any
) -> Callable[[F], F]:
    """Return a decorator that registers a function with the signatures of `Overload.parse`.

    The first line of its docstring describes it. The name ``_`` gives a signature that only the binder calls.
    """
    overloads = [each for line in lines for each in Overload.parse(line)]
    stored = STORED_AS | IMPLICIT
    signatures = [Signature(tuple(stored[x] for x in y.arguments), stored[y.result]) for y in overloads]

    def add(body: F) -> F:
        description = (body.__doc__ or "").partition("\n")[0] if isinstance(body, FunctionType) else ""
        register(
            family, Function(operator, "", description, signatures, body, overloads=overloads, **options)
        )
        return body

    return add


def _overloads(function: Function) -> Iterator[Overload]:
    yield from (each for each in function.overloads if each.name != "_")
    for name in function.postgres:
        for each in function.signatures:
            *arguments, result = (x.descriptor.postgres[0].name for x in (*each.arguments, each.result))
            yield Overload(name, tuple(arguments), result)


def _operator(function: Function) -> AllowedOperator:
    counts = [len(each.arguments) for each in function.signatures]
    constants, kinds = function.constant_types, function.extended(function.argument_types, VARIADIC_MAX)
    return AllowedOperator(
        function.operator,
        (min(counts), VARIADIC_MAX if function.is_variadic else max(counts)),
        function.typing or (lambda _, types: widened(function.signature(types).result)),
        tuple(map(widened, kinds)) if constants is None else constants,
        is_read_only=function.is_read_only,
    )
