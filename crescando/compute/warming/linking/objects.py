"""Writes the object files of kernels, and the C table through which ``runtime.c`` calls them.

The machine code in numba's cache has absolute addresses, which a shared library cannot have. Each signature
is therefore emitted again from its optimized LLVM code, as a position-independent file that exports only the
wrapper and its environment.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
from llvmlite import binding
from numba import types
from numba.core.registry import cpu_target
from numba.np.numpy_support import as_dtype

from crescando.compute.warming.linking.exports import Exports

_LAYOUTS = {"A": "0", "C": "NPY_ARRAY_C_CONTIGUOUS", "F": "NPY_ARRAY_F_CONTIGUOUS"}


def write_objects(exports: Sequence[Exports], folder: Path) -> None:
    """Write one object file for each signature, and ``kernels.h``."""
    triple, processor, features = cpu_target.target_context.codegen().magic_tuple()
    machine = binding.Target.from_triple(triple).create_target_machine(
        cpu=processor, features=features, opt=3, reloc="pic", codemodel="small"
    )
    lines = [f"#define NEEDS_X86_64_V3 {int(processor == 'x86-64-v3')}"]
    entries: list[str] = []
    for each in exports:
        for name, kernel in each.kernels.items():
            # The dispatcher takes the first match, so contiguous and writable arrays come first.
            overloads = sorted(kernel.overloads.values(), key=_strictness, reverse=True)
            prefix, signatures = f"{each.module}__{name}", []
            for number, overload in enumerate(overloads):
                symbol = f"{prefix}_{number}"
                (folder / f"{symbol}.o").write_bytes(machine.emit_object(_isolated(overload, symbol)))
                lines.append(f"extern PyObject *{symbol}(PyObject *, PyObject *, PyObject *);")
                lines.append(f"extern EnvironmentObject *{symbol}_environment;")
                signatures.append(_signature(overload, symbol))
            lines.append(f"static const Signature {prefix}[] = {{{', '.join(signatures)}}};")
            entries.append(f'{{"{each.module}.{name}", {prefix}, {len(signatures)}}},')
    lines += ["static Kernel kernels[] = {", *entries, "{NULL}};", ""]
    (folder / "kernels.h").write_text("\n".join(lines))


def _strictness(overload: Any) -> int:
    arrays = [each for each in overload.signature.args if isinstance(each, types.Array)]
    return sum((each.layout != "A") + each.mutable for each in arrays)


def _isolated(overload: Any, symbol: str) -> Any:
    """Return the LLVM module of one signature, in which only the wrapper and its environment are visible."""
    module = overload.library._get_module_for_linking().clone()
    exported = {
        overload.fndesc.llvm_cpython_wrapper_name: symbol,
        overload.fndesc.env_name: f"{symbol}_environment",
    }
    for value in (*module.functions, *module.global_variables):
        if value.name.startswith("__excinfo_unwrap_args"):
            raise OSError(f"cannot link {symbol}: the arguments of its exceptions must be constants")
        if value.name in exported:
            value.name, value.linkage, value.visibility = exported[value.name], "external", "hidden"
        elif not value.is_declaration and not value.name.startswith("llvm."):
            value.linkage = "internal"
    return module


def _signature(overload: Any, symbol: str) -> str:
    constants = " ".join(
        x.str if isinstance(x, np.dtype) else x.__name__ for x in overload.environment.consts
    )
    parameters = [_parameter(each, symbol) for each in overload.signature.args]
    listed = "(const Parameter[]){" + ", ".join(parameters) + "}"
    return f'{{{symbol}, &{symbol}_environment, "{constants}", {len(parameters)}, {listed}}}'


def _parameter(kind: Any, symbol: str) -> str:
    if isinstance(kind, types.Array):
        item = as_dtype(kind.dtype)
        flags = _LAYOUTS[kind.layout] + " | NPY_ARRAY_WRITEABLE" * kind.mutable
        return f"{{ARRAY, '{item.kind}', {item.itemsize}, {kind.ndim}, {flags}}}"
    if isinstance(kind, types.Bytes):
        return "{BYTES}"
    if isinstance(kind, types.Integer | types.Float | types.Boolean):
        return "{NUMBER}"
    raise OSError(f"cannot link {symbol}: a parameter must be a number, an array or bytes, not {kind}")
