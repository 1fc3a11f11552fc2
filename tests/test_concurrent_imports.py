"""Features are imported on first use, so any two of their modules may be imported by two threads at once."""

import ast
import subprocess
import sys
from graphlib import TopologicalSorter
from itertools import accumulate
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent

SINGLE_THREADED = ("crescando.tools.cli.", "crescando.testing.")

REGISTER_BETWEEN_LINES = """
import itertools, sys
from crescando.compute.functions import registry

numbers = itertools.count()

def register_another(frame, event, argument):
    if not frame.f_code.co_name.startswith("<") or "functions" not in frame.f_code.co_filename:
        return None
    name = f"other_{next(numbers)}"
    registry.define("others", name, f"{name}: text -> text", size=len)(str)
    return register_another

sys.settrace(register_another)
len(registry.FUNCTIONS)  # Imports all modules.
print(next(numbers))
"""


def output_of(program):
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_functions_can_be_registered_while_others_are_imported():
    assert int(output_of(REGISTER_BETWEEN_LINES)) > 1_000


@pytest.fixture(scope="module")
def sources():
    paths = (each.relative_to(ROOT) for each in (ROOT / "crescando").rglob("*.py"))
    return {
        ".".join(x.with_suffix("").parts).removesuffix(".__init__"): (ROOT / x).read_text() for x in paths
    }


@pytest.fixture(scope="module")
def imported_by(sources):
    """Return, for each module, the modules and packages for which its import can wait."""
    graph = {}
    for name, source in sources.items():
        statements = [each for each in ast.parse(source).body if isinstance(each, ast.ImportFrom)]
        targets = {f"{each.module}.{alias.name}" for each in statements for alias in each.names}
        found = {each for target in targets for each in with_parents(target) if each in sources}
        graph[name] = found - with_parents(name)
    return graph


def with_parents(name):
    return set(accumulate(name.split("."), lambda parent, part: f"{parent}.{part}"))


def test_imports_have_no_cycle(imported_by):
    # Two threads that enter a cycle at different modules get each other's half-initialized module.
    assert set(TopologicalSorter(imported_by).static_order()) == set(imported_by)


def inverted_imports(source, packages):
    """Yield the modules that a source file imports without having imported their package.

    Python then locks the module before the package. If the package imports its own modules, another thread
    locks them in the opposite order, and one of the two fails with a deadlock error.
    """
    tree, remaining = ast.parse(source), set(packages)
    # `lazy_import`, which is declared in these blocks, imports the packages first.
    blocks = [x for x in tree.body if isinstance(x, ast.If) and ast.unparse(x.test) == "TYPE_CHECKING"]
    declared = [each for block in blocks for each in block.body]
    imports = (each for each in ast.walk(tree) if isinstance(each, ast.ImportFrom) and each not in declared)
    for each in imports:
        if any(each.module.startswith(f"{package}.") for package in remaining):
            yield each.module
        if each in tree.body:
            remaining.discard(each.module)


def test_a_package_that_imports_its_modules_is_imported_before_them(sources, imported_by):
    at_start = output_of("import sys; from crescando import open; print(*sys.modules)").split()
    deferred = imported_by.keys() - at_start
    eager = {name for name in deferred if any(each.startswith(f"{name}.") for each in imported_by[name])}
    faults = [
        (name, module)
        for name, source in sources.items()
        if not name.startswith(SINGLE_THREADED)
        for module in inverted_imports(source, eager - with_parents(name))
    ]

    assert "crescando.files" in eager
    assert faults == []


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("from a.b import x\nfrom a import y", ["a.b"]),
        ("def f():\n    from a import y\ndef g():\n    from a.b import x", ["a.b"]),
        ("from a import y\nfrom a.b import x", []),
    ],
)
def test_planted_inverted_import_is_found(source, expected):
    assert list(inverted_imports(source, {"a"})) == expected
