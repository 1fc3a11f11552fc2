"""Every kernel has a NumPy and a compiled version. The sources are parsed, so numba is not needed."""

import ast
from pathlib import Path

import pytest

import crescando
from crescando.compute import kernels

SOURCES = Path(kernels.__file__).parent
MODULES = sorted({path.stem.removesuffix("_compiled") for path in SOURCES.glob("*.py")})


def _public_functions(module: str) -> dict[str, ast.FunctionDef]:
    path = SOURCES / f"{module}.py"
    body = ast.parse(path.read_bytes()).body if path.exists() else []
    return {x.name: x for x in body if isinstance(x, ast.FunctionDef) and not x.name.startswith("_")}


def _marked(module: str) -> set[str]:
    functions = _public_functions(module)
    return {name for name, x in functions.items() if "kernel" in map(ast.unparse, x.decorator_list)}


@pytest.mark.parametrize("module", MODULES)
def test_exactly_the_marked_functions_have_a_compiled_version(module: str) -> None:
    numpy, compiled = _public_functions(module), _public_functions(f"{module}_compiled")
    assert _marked(module) == numpy.keys() & compiled.keys()
    for name in _marked(module):
        assert len(numpy[name].args.args) == len(compiled[name].args.args), name


def test_only_marked_functions_are_selected() -> None:
    selected = {
        ast.unparse(argument).rpartition(".")[2]
        for path in Path(crescando.__file__).parent.rglob("*.py")
        if b"kernels.selected(" in (source := path.read_bytes())
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "kernels.selected"
        for argument in node.args
    }
    assert selected
    # `kernel` is a variable that holds one.
    assert selected - {"kernel"} <= set().union(*map(_marked, MODULES))
