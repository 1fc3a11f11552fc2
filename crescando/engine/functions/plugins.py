"""The functions that applications and installed packages add; `crescando.ScalarFunction` builds the entries.

An untyped expression calls ``@score``, which stands for the current definition. The binder replaces that with
the operator of one definition, such as ``@score:2``. Only this string is sent to a storage process.

Invariants:

- An operator never changes its meaning in a process, so cached results need no invalidation.
- No write and no commit contains such an operator, so replicas and recovery never depend on a plug-in.
"""

from __future__ import annotations

from collections.abc import Iterable

from crescando import registry
from crescando.engine.functions.registry import FUNCTIONS, Function, allow
from crescando.engine.statement.shape import Apply, Term
from crescando.errors import PluginError, StatementError

KIND, FAMILY, PREFIX = "function", "plug-ins", "@"

CURRENT: dict[str, Function] = {}
"""By name, the functions that have been created or imported."""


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
    if not CURRENT:  # The evaluators check each conditional operand, and most processes have no plug-in.
        return False
    return any(isinstance(each, Apply) and (is_plugin(each.op) or has_call(each.args)) for each in terms)


def calls_last(terms: Iterable[Term]) -> Iterable[Term]:
    """Order the operands of AND or OR so that the others can spare a function plug-in some rows."""
    return sorted(terms, key=lambda each: has_call([each])) if CURRENT else terms


def add(function: Function) -> None:
    """Make a definition the current one. Earlier ones remain, for the statements that are bound to them."""
    allow(FAMILY, function)
    CURRENT[name_of(function.operator)] = function


def is_installed(name: str) -> bool:
    """Return whether a package has an entry point for a function."""
    return any(each.name == name for each in registry.installed(KIND))


def named(name: str) -> Function | None:
    """Return the current definition of a function, if any; raise `StatementError` for a broken package."""
    if name not in CURRENT and is_installed(name):
        try:
            add(imported(name))
        except PluginError as error:
            raise StatementError(str(error), sqlstate=error.sqlstate) from error
    return CURRENT.get(name)


def imported(name: str) -> Function:
    """Return the function of an entry point, or raise `PluginError`."""
    plugin = registry.select(KIND, name)
    function = getattr(plugin.factory, "entry", None)
    if not isinstance(function, Function) or name_of(function.operator) != name:
        raise PluginError(f"{plugin} is not a ScalarFunction with that name; correct the entry point")
    return function


def current(op: str) -> Function:
    """Return the current definition of an operator's function, or raise `StatementError`."""
    name = name_of(op)
    if (function := named(name)) is None:
        raise StatementError(
            f"function plug-in {name!r} is not installed in a process that runs the statement; "
            "install it as a package on every storage node and client, and restart them",
            sqlstate="42883",
        )
    return function


def require(op: str) -> None:
    """Import the definition that a client has bound; raise `StatementError` if this process lacks it."""
    if op not in FUNCTIONS and (own := current(op).operator) != op:
        raise StatementError(
            f"function plug-in {name_of(op)!r} has version {own.partition(':')[2]} on a storage node, but "
            f"version {op.partition(':')[2]} in the client; install one release everywhere, and restart",
            sqlstate="42883",
        )
