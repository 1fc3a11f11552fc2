"""Compile kernels so that they return arrays without running Python code. This module imports numba.

For each array that a function returns, numba calls a Python function that unpickles the array's class, and
ignores its failure. A signal handler can run there, and its exception, such as `KeyboardInterrupt`, is then
replaced by another. The kernels instead keep the class as a constant, as numba does for the dtype.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from llvmlite import ir
from numba import types
from numba.core import boxing, cgutils, pythonapi  # noqa: F401  # `boxing` registers what is replaced here.
from numba.np.numpy_support import as_dtype

_INT = ir.IntType(32)


def _box_array(kind: Any, array: Any, boxer: Any) -> Any:
    """Emit the conversion of a native array to a Python object, which takes over its reference."""
    api, builder, constants = boxer.pyapi, boxer.builder, boxer.env_manager
    signature = ir.FunctionType(api.pyobj, [api.voidptr, api.pyobj, _INT, _INT, api.pyobj])
    adapt = api._get_function(signature, name="NRT_adapt_ndarray_to_python_acqref")
    slot = cgutils.alloca_once_value(builder, array)  # type: ignore[no-untyped-call]
    address = builder.bitcast(slot, api.voidptr)
    array_class = constants.read_const(constants.add_const(kind.box_type))
    dtype = constants.read_const(constants.add_const(as_dtype(kind.dtype)))
    boxed = builder.call(adapt, [address, array_class, _INT(kind.ndim), _INT(int(kind.mutable)), dtype])
    boxer.context.nrt.decref(builder, kind, array)
    return boxed


@contextmanager
def uninterruptible_results() -> Iterator[None]:
    """Apply the conversion to the functions that are compiled within the block."""
    boxers = pythonapi._boxers.functions
    original, boxers[types.Array] = boxers[types.Array], _box_array
    try:
        yield
    finally:
        boxers[types.Array] = original
