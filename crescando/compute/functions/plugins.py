"""The functions that applications and installed packages add; `crescando.ScalarFunction` builds the entries.

An untyped expression calls ``@score``, which stands for the current definition. Planning replaces that with
the operator of one definition, such as ``@score:2``. Only this string is sent to a storage process.

Invariants:

- An operator has one meaning in all processes and at all times, so cached results need no invalidation.
- No write and no commit contains such an operator, so replicas and recovery never depend on a plug-in.
- Only `CURRENT` and the `Definitions` of plans keep a function's code alive. Its entry in `FUNCTIONS` is
  permanent, since an engine may still be running a statement that its client has abandoned.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextvars import ContextVar, copy_context
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from crescando import registry
from crescando.compute.functions.registry import FUNCTIONS, Function, allow
from crescando.compute.statement.shape import Apply, Term
from crescando.errors import PluginError, StatementError

KIND, FAMILY, PREFIX = "function", "plug-ins", "@"

LOCAL = "local+"
"""How the version of an application's own function begins. No package can have such a version."""


@dataclass(frozen=True)
class Definition(Function):
    """A function plug-in with the user's `code`, to which its implementations refer only weakly."""

    code: object = None

    @property
    def declared_types(self) -> str:
        """The signature. The catalog stores this string, so its format must not change."""
        [(arguments, result)] = self.signatures
        return f"({', '.join(each.value for each in arguments)}) -> {result.value}"


CURRENT: dict[str, Definition] = {}
"""By name, the functions that have been created or imported, and not dropped."""

EVER_DEFINED: set[str] = set()
"""The names that have been in `CURRENT`. A running statement can still call a dropped function."""


class Definitions(dict[str, Definition]):
    """By name, the definitions that one plan calls, which may have been replaced or dropped since."""

    def run[T](self, action: Callable[..., T], *arguments: Any) -> T:
        """Call `action`, in which `named` returns these definitions, and adds the others that it finds."""
        context, scope = copy_context(), [self]
        context.run(_SCOPE.set, scope)
        try:
            return context.run(action, *arguments)
        finally:
            scope.clear()  # The callbacks of an event loop inherit the context, and outlive the action.

    def bound_to[T](self, action: Callable[..., T]) -> Callable[..., T]:
        """Return `action` for a later `run`. A handle that outlives its plan keeps the definitions by it."""
        return partial(self.run, action)

    def are_outdated(self) -> bool:
        """Return whether one has been replaced or dropped, so that no statement may start with them."""
        return any(CURRENT.get(name) is not each for name, each in self.copy().items())


_SCOPE: ContextVar[Sequence[Definitions]] = ContextVar("function definitions", default=())


def definitions() -> Definitions:
    """Return those of the enclosing `Definitions.run`, or else a new, empty set."""
    for enclosing in _SCOPE.get():
        return enclosing
    return Definitions()


def is_plugin(op: str) -> bool:
    """Return whether an operator, of a typed or an untyped expression, is a function plug-in."""
    return op.startswith(PREFIX)


def operator_of(name: str, version: str) -> str:
    """Return the operator of one definition."""
    return f"{PREFIX}{name}:{version}"


def name_of(op: str) -> str:
    """Return the name by which users know an operator."""
    return op.removeprefix(PREFIX).partition(":")[0]


def has_call(terms: Iterable[Term | None]) -> bool:
    """Return whether some expressions call a function plug-in."""
    if not EVER_DEFINED:  # The evaluators check each conditional operand, and most processes have no plug-in.
        return False
    return any(isinstance(each, Apply) and (is_plugin(each.op) or has_call(each.args)) for each in terms)


def calls_last(terms: Iterable[Term]) -> Iterable[Term]:
    """Order the operands of AND or OR so that the others can spare a function plug-in some rows."""
    return sorted(terms, key=lambda each: has_call([each])) if EVER_DEFINED else terms


def add(function: Definition) -> None:
    """Make a definition the current one."""
    name = name_of(function.operator)
    EVER_DEFINED.add(name)
    allow(FAMILY, replace(function, code=None))
    CURRENT[name] = function


def have_types(declared: Mapping[str, str]) -> bool:
    """Return whether the functions with some names still exist, with these `Definition.declared_types`."""
    return all((found := CURRENT.get(name)) and found.declared_types == declared[name] for name in declared)


def is_installed(name: str) -> bool:
    """Return whether a package has an entry point for a function."""
    return any(each.name == name for each in registry.installed(KIND))


def named(name: str) -> Definition | None:
    """Return the definition that a statement calls, if any; raise `StatementError` for a broken package."""
    called = definitions()
    if name in called:
        return called[name]
    if name not in CURRENT and is_installed(name):
        try:
            add(imported(name))
        except PluginError as error:
            raise StatementError(str(error), sqlstate=error.sqlstate) from error
    function = CURRENT.get(name)
    return None if function is None else called.setdefault(name, function)


def imported(name: str) -> Definition:
    """Return the function of an entry point, or raise `PluginError`."""
    plugin = registry.select(KIND, name)
    function = getattr(plugin.factory, "entry", None)
    if not isinstance(function, Definition) or name_of(function.operator) != name:
        raise PluginError(f"{plugin} is not a ScalarFunction with that name; correct the entry point")
    return function


def resolved(op: str) -> Function:
    """Return the definition that an untyped expression calls, or raise `StatementError`."""
    name = name_of(op)
    if (function := FUNCTIONS.get(op) or named(name)) is None:
        raise StatementError(
            f"function plug-in {name!r} does not exist; add it with crescando.create_function() or a package",
            sqlstate="42883",
        )
    return function


def require(op: str) -> None:
    """Import the definition that a client has bound; raise `StatementError` if this process lacks it."""
    if op in FUNCTIONS:
        return
    name, version = name_of(op), op.partition(":")[2]
    own = None if version.startswith(LOCAL) else named(name)
    if own is None:
        cause = ", since create_function() affects only its own process" if version.startswith(LOCAL) else ""
        raise StatementError(
            f"function plug-in {name!r} is not installed in a process that runs the statement{cause}; "
            "install it as a package on every storage node and client, and restart them",
            sqlstate="42883",
        )
    if own.operator != op:
        raise StatementError(
            f"function plug-in {name!r} has version {own.operator.partition(':')[2]} on a storage node, but "
            f"version {version} in the client; install one release everywhere, and restart",
            sqlstate="42883",
        )
