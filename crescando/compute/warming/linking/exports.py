"""Finds what Python code uses of a module of compiled kernels.

That is its kernels, and its plain public functions, which prepare the arguments of private kernels. The
module imports numba, so these functions are copied to a new source, with the statements that they need.
"""

import __future__

import ast
import dis
import importlib
import importlib.util
import inspect
from collections.abc import Iterator
from dataclasses import dataclass
from types import CodeType, FunctionType, ModuleType

from numba.core.dispatcher import Dispatcher

_COMPARED = {"program_columns": ("load",)}
"""Kernels that only other kernels call, but that tests compare with NumPy code of another signature."""


@dataclass(frozen=True)
class Exports:
    """The part of one module that is linked."""

    module: str
    """The last part of the module's name."""
    kernels: dict[str, Dispatcher]
    source: str
    """Python code that expects the kernels among its globals. It is empty for most modules."""


def exports_of(module: ModuleType) -> Exports:
    """Return the exports of an imported ``*_compiled`` module."""
    statements = _defining_statements(module)
    kernels: dict[str, Dispatcher] = {}
    copied: set[str] = set()
    pending = _entry_points(module)
    while pending:
        name = pending.pop()
        if isinstance(value := getattr(module, name), Dispatcher):
            kernels[name] = value
        elif name not in copied:
            copied.add(name)
            pending += [each for each in _globals_of(statements[name]) if each in statements]
    # One assignment may define several of the names.
    needed = dict.fromkeys(statement for name, statement in statements.items() if name in copied)
    short_name = module.__name__.rpartition(".")[2]
    header = f'"""Generated from {short_name}.py."""', "from __future__ import annotations"
    source = "\n".join([*header, *map(ast.unparse, needed), ""]) if needed else ""
    return Exports(short_name, dict(sorted(kernels.items())), source)


def _entry_points(module: ModuleType) -> list[str]:
    """Return the functions that have a NumPy version or, if none has one, all public functions."""

    def is_callable_from_python(value: object) -> bool:
        if isinstance(value, Dispatcher):
            return bool(value.overloads) and not value.targetoptions.get("no_cpython_wrapper")
        return isinstance(value, FunctionType) and value.__module__ == module.__name__

    public = [
        name for name, value in vars(module).items() if name[0] != "_" and is_callable_from_python(value)
    ]
    plain_name = module.__name__.removesuffix("_compiled")
    plain = vars(importlib.import_module(plain_name)) if importlib.util.find_spec(plain_name) else {}
    compared = _COMPARED.get(plain_name.rpartition(".")[2], ())
    return [name for name in public if name in plain or name in compared] or public


def _defining_statements(module: ModuleType) -> dict[str, ast.stmt]:
    """Return the statement that defines each global name, in source order. An import is split by name."""
    found: dict[str, ast.stmt] = {}
    for statement in ast.parse(inspect.getsource(module)).body:
        match statement:
            case ast.FunctionDef(name=name):
                found[name] = statement
            case ast.Import(names=aliases):
                found |= {each.asname or each.name: ast.Import([each]) for each in aliases}
            case ast.ImportFrom(module=origin, names=aliases):
                found |= {each.asname or each.name: ast.ImportFrom(origin, [each], 0) for each in aliases}
            case ast.Assign() | ast.AnnAssign():
                names = (each for each in ast.walk(statement) if isinstance(each, ast.Name))
                found |= {each.id: statement for each in names if isinstance(each.ctx, ast.Store)}
    return found


def _globals_of(statement: ast.stmt) -> Iterator[str]:
    """Yield the global names that a statement reads, except in annotations."""
    pending = [compile(ast.unparse(statement), "", "exec", __future__.annotations.compiler_flag)]
    while pending:
        code = pending.pop()
        pending += [each for each in code.co_consts if isinstance(each, CodeType)]
        for instruction in dis.get_instructions(code):
            if instruction.opname in ("LOAD_GLOBAL", "LOAD_NAME"):
                yield instruction.argval
