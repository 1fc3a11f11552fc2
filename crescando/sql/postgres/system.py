"""What a server adds to the dialect: its system relations and functions, as a `SystemCatalog`.

Both read the `SystemSession` that the server passes to `Translated.bind`. An array is represented by a
list, and a value of an OID alias type such as ``regclass`` by its OID.
"""

from collections.abc import Callable, Mapping, Sequence
from itertools import chain, repeat
from typing import TYPE_CHECKING, Any, NamedTuple

from msgspec import Struct

from crescando.catalog.datatypes.array_literals import join_array, mapped
from crescando.common.lazy import lazy_import
from crescando.errors import PostgresError
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.postgres.literals import cast_node
from crescando.sql.postgres.types import TEXT, Type
from crescando.sql.routines import Routine
from crescando.sql.tree import Node

if TYPE_CHECKING:
    from crescando.sql.postgres.inputs import parser
else:
    lazy_import(globals(), "crescando.sql.postgres.inputs", "parser")

SESSION_KEY = -1
"""The key of the parameter whose value is the `SystemSession`."""

_SESSION = Node("placeholder", -1, SESSION_KEY)


def needs_server(what: str) -> PostgresError:
    """Return the error for a system object in a session without a `SystemCatalog`."""
    hint = "Use information_schema, Session.schemas(), or .tables and .schema in the shell."
    return PostgresError("0A000", f"{what} is available only through the PostgreSQL server", hint=hint)


def type_named(name: str) -> Type:
    """Return the type with a name of ``pg_type``, in which an underscore marks an array."""
    return Type(name.removeprefix("_"), is_array=name[0] == "_")


class ClientFunction(Struct, frozen=True, eq=False):
    """A function that the client evaluates; see `Routine`.

    Attributes
    ----------
    body : callable or str
        A template, or a function of the arguments as Python values.
    arguments : tuple of Type
        Those after the first `n_required` are optional.
    is_strict : bool
        Whether NULL in an argument makes the result NULL, without a call.
    takes_session : bool
        Whether the body receives the session before the arguments.
    reads_schemas, is_volatile : bool
        Either keeps a call with constant arguments from being evaluated before its statement runs.
    """

    body: Callable[..., Any] | str
    arguments: tuple[Type, ...]
    n_required: int
    result: Type
    is_strict: bool = True
    takes_session: bool = False
    reads_schemas: bool = False
    is_volatile: bool = False
    is_destructive: bool = False

    def evaluate(self, session: object, strings: Sequence[str | None]) -> Any:
        """Call the body with arguments in their text form."""
        assert callable(self.body)
        if self.is_strict and None in strings:
            return None
        values = (
            x if x is None else parser(kind.oid)(x)
            for x, kind in zip(strings, chain(self.arguments, repeat(TEXT)), strict=False)
        )
        result = self.body(session, *values) if self.takes_session else self.body(*values)
        return join_array(mapped(str, result)) if isinstance(result, list) else result

    def node(self, name: str, arguments: Sequence[Node], result: Type, *, is_volatile: bool = False) -> Node:
        """Return a call."""
        body = self.body if isinstance(self.body, str) else self.evaluate
        passed = TEXT if result.data_type.is_packed else result  # DuckDB cannot cast a string to it.
        routine = Routine(name, passed.data_type, body, self.is_volatile or is_volatile, self.is_destructive)
        node = Node(
            "routine",
            -1,
            routine,
            expressions=list(arguments),
            session=_SESSION if self.takes_session else None,
        )
        return node if passed == result else cast_node(node, result.data_type)


class Functions(dict[str, ClientFunction]):
    """Functions by name. A name with a space is for the binder; a statement cannot call it."""

    def __init__(self, *, take_session: bool = False) -> None:
        self._flags = {"takes_session": take_session}

    def define[F: Callable[..., Any]](self, names: str, signature: str, **flags: bool) -> Callable[[F], F]:
        """Return a decorator that calls `add`."""

        def register(body: F) -> F:
            self.add(names, signature, body, **flags)
            return body

        return register

    def add(self, names: str, signature: str, body: Callable[..., Any] | str, **flags: bool) -> None:
        """Add a function under comma-separated names, with a signature such as ``oid bool? -> _text``."""
        *arguments, _, result = signature.split()
        kinds = tuple(type_named(each.rstrip("?")) for each in arguments)
        function = ClientFunction(
            body, kinds, sum(x[-1] != "?" for x in arguments), type_named(result), **self._flags | flags
        )
        self.update(dict.fromkeys(map(str.strip, names.split(",")), function))


class SystemRelation(NamedTuple):
    """A system relation: the types of its columns, and the table that represents it in a query."""

    types: Mapping[str, Type]
    schema: TableSchema

    @classmethod
    def of(cls, name: str, oid: int, types: Mapping[str, Type]) -> SystemRelation:
        """Return the relation with a qualified name."""
        columns = tuple(ColumnDef(x, kind.data_type, True, n) for n, (x, kind) in enumerate(types.items()))
        return cls(types, TableSchema(name, columns, "", id=-oid))

    def node(self) -> Node:
        """Return an item of FROM."""
        return Node("table", this=Node("relation", -1, self.schema, session=_SESSION))


class SystemCatalog(NamedTuple):
    """The relations by qualified name, and the functions.

    A function that returns a set has one entry per column, named ``function.column``, which returns an array.
    """

    relations: Mapping[str, SystemRelation]
    functions: Mapping[str, ClientFunction]
