"""Declares scalar functions: `create_function` for an application, `ScalarFunction` for a package."""

import re
import secrets
import weakref
from collections.abc import Callable, Sequence
from dataclasses import replace as with_fields
from functools import partial
from importlib.util import find_spec
from typing import Any, Literal

from crescando.client.data.declared_types import declared_type
from crescando.client.data.function_calls import Body
from crescando.client.execution.dispatcher import evict_outdated_plans
from crescando.client.futures.promise import fork_safe_lock
from crescando.compute.functions import Signature, plugins
from crescando.compute.statement.functions import Types, type_error
from crescando.errors import PluginError, StatementError, TypeMismatchError
from crescando.expressions import functions
from crescando.expressions.translate import is_built_in
from crescando.schema import ColumnDef, DataType
from crescando.sql.dialects import CRESCANDO, POSTGRES
from crescando.sql.parser.queries import QueryParser
from crescando.sql.postgres import calls

_NAME = re.compile(r"[a-z][a-z0-9_]{0,62}")
_VERSION = re.compile(r"[a-z0-9_.-]{1,32}")

_lock = fork_safe_lock()


class ScalarFunction:
    """An immutable function over arrays, for an entry point in the group ``crescando.function``.

    Parameters
    ----------
    name : str
        The name in queries and of the entry point: lower-case letters, digits and underscores.
    function : callable
        Takes one array per argument, and returns an array or a list of the same length.
    arguments : sequence of types
        At least one. A type is a `DataType`, its name here or in SQL, a Python class such as ``int`` or
        ``list[str]``, or a type of NumPy or Arrow.
    returns : type
        The type of the result.
    arrays : {"numpy", "arrow"}
        The kind of array that `function` receives. It may return either.
    accepts_null : bool
        Whether `function` receives NULLs. Otherwise the result is NULL wherever an argument is.
    version : int or str
        Must change whenever the types or the results do.

    Raises
    ------
    PluginError
        If the declaration is invalid, or the name is a keyword or that of a built-in function.
    """

    def __init__(
        self,
        name: str,
        function: Callable[..., Any],
        arguments: Sequence[object],
        returns: object,
        *,
        arrays: Literal["numpy", "arrow"] = "numpy",
        accepts_null: bool = False,
        version: int | str = 1,
    ) -> None:
        _check_name(name)
        if not callable(function):
            raise _invalid(name, f"{function!r} is not callable; pass a function over arrays")
        if arrays not in ("numpy", "arrow"):
            raise _invalid(name, f"arrays must be 'numpy' or 'arrow', not {arrays!r}")
        if arrays == "arrow" and find_spec("pyarrow") is None:
            raise _invalid(name, "pyarrow is missing; install it, or use NumPy arrays")
        if not _VERSION.fullmatch(str(version)):
            raise _invalid(name, f"its version must be a number or a string such as '1.2', not {version!r}")
        self.name, self.version = name, str(version)
        signature = _signature(name, arguments, returns)
        code = partial(function)  # Not every callable supports weak references.
        body = Body(
            name,
            weakref.ref(code),
            ColumnDef("result", signature.result),
            takes_arrow=arrays == "arrow",
            accepts_null=accepts_null,
        )
        self.entry = plugins.Definition(
            plugins.operator_of(name, self.version),
            parameters="",
            description="",
            signatures=[signature],
            scalar=body.on_row,
            vector=body.on_columns,
            typing=partial(_result_type, signature),
            accepts_null=accepts_null,
            is_generic=True,
            is_read_only=True,
            code=code,
        )


def create_function(
    name: str,
    function: Callable[..., Any],
    arguments: Sequence[object],
    returns: object,
    *,
    arrays: Literal["numpy", "arrow"] = "numpy",
    accepts_null: bool = False,
    replace: bool = False,
) -> None:
    """Add an immutable function over arrays to all embedded stores of this process.

    The parameters are those of `ScalarFunction`. With `replace`, it can take the place of an earlier function
    of the same name, whatever its types. Running statements finish with the earlier one, which is then freed.

    Raises
    ------
    PluginError
        If the declaration is invalid, or the name is in use.
    """
    declared = ScalarFunction(name, function, arguments, returns, arrays=arrays, accepts_null=accepts_null)
    if plugins.is_installed(name):
        raise _invalid(name, "an installed package provides it; choose another name")
    with _lock:
        earlier = plugins.CURRENT.get(name)
        if earlier and not replace:
            raise _invalid(name, "it already exists; pass replace=True, or choose another name")
        # A counter would repeat in other processes, including forked ones, for other code.
        operator = plugins.operator_of(name, plugins.LOCAL + secrets.token_hex(8))
        plugins.add(with_fields(declared.entry, operator=operator))
    if earlier:
        evict_outdated_plans()


def drop_function(name: str, *, if_exists: bool = False) -> None:
    """Remove a function that `create_function` has added. It is freed once running statements have finished.

    Prepared statements and views that call it fail until it is created again.

    Raises
    ------
    PluginError
        If a package provides the function, or it does not exist and `if_exists` is false.
    """
    subject = f"function plug-in {name!r} cannot be dropped"
    if not isinstance(name, str):
        raise PluginError(f"{subject}: pass its name as a string")
    if plugins.is_installed(name):
        raise PluginError(f"{subject}: an installed package provides it; uninstall the package, and restart")
    if plugins.CURRENT.pop(name, None):
        evict_outdated_plans()
    elif not if_exists:
        raise PluginError(
            f"{subject}: this process has not created it; correct the name, or pass if_exists=True",
            sqlstate="42883",
        )


def check_entry_point(name: str) -> None:
    """Raise `PluginError` unless an entry point names a `ScalarFunction` of the same name."""
    plugins.imported(name)


def _signature(name: str, arguments: Sequence[object], returns: object) -> Signature:
    if isinstance(arguments, str) or not isinstance(arguments, Sequence) or not arguments:
        raise _invalid(name, "its arguments must be a list of at least one type, such as ['float64']")
    try:
        return Signature(tuple(map(declared_type, arguments)), declared_type(returns))
    except TypeMismatchError as error:
        raise _invalid(name, str(error)) from None


def _result_type(signature: Signature, op: str, types: Types) -> DataType:
    """Require the declared types, to which the binder has converted the arguments."""
    wanted, result = signature
    if tuple(types) != wanted:
        raise type_error(plugins.name_of(op), types, f"({', '.join(each.value for each in wanted)})")
    return result


def _check_name(name: str) -> None:
    if not (isinstance(name, str) and _NAME.fullmatch(name)):
        raise _invalid(name, "a name has up to 63 lower-case letters, digits and underscores, a letter first")
    if is_built_in(name) or calls.is_built_in(name) or name in vars(functions) or _is_keyword(name):
        raise _invalid(name, "the name is a keyword or that of a built-in function; choose another")


def _is_keyword(name: str) -> bool:
    try:
        nodes = [QueryParser.of(f"{name}(x)", dialect).expression() for dialect in (CRESCANDO, POSTGRES)]
    except StatementError:
        return True
    return any(each.key != "function" or each.this != name for each in nodes)


def _invalid(name: str, problem: str) -> PluginError:
    return PluginError(f"function plug-in {name!r} cannot be declared: {problem}")
