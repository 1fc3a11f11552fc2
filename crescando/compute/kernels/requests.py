"""Declare the kernels that take a request in MessagePack, and their helpers. They keep the GIL."""

from collections.abc import Callable
from typing import Any

from numba import njit, types

from crescando.compute.kernels.jit import OPTIONS

_MESSAGE = types.Bytes(types.uint8, 1, "C", readonly=True)
_OPTIONS = {**OPTIONS, "nogil": False}


def helper(function: Any) -> Any:
    """Declare a function of int64 arguments, which is compiled once and only if a kernel is not cached."""
    options: dict[str, Any] = {**_OPTIONS, "no_cpython_wrapper": True, "no_rewrites": True, "_nrt": False}
    dispatcher: Any = njit(**options)(function)
    arguments, resolve = (types.int64,) * function.__code__.co_argcount, dispatcher.get_call_template
    # By default, numba compiles a further version for each constant argument.
    dispatcher.get_call_template = lambda given, keywords: resolve(arguments, keywords)
    return dispatcher


def request_kernel(result: Any) -> Callable[[Callable[..., Any]], Any]:
    """Declare a kernel that takes bytes and has a result of some type."""
    return njit([result(_MESSAGE)], cache=True, **_OPTIONS)
