"""Source rules that import-linter cannot express: pure cores, lazy imports and no executable data.

The layer order is in ``.importlinter``. Each rule takes source text, so that a test can plant a violation.
"""

import ast
from collections.abc import Iterator
from dataclasses import dataclass
from functools import lru_cache
from pathlib import PurePosixPath

CORES = ("consensus", "routing", "locking", "engine", "compute", "transport.framing", "transport.codec")
"""Pure: same inputs, same outputs."""

CLOCKS = frozenset({"time"})
NETWORK = frozenset({"asyncio", "select", "selectors", "socket", "socketserver", "ssl"})
PARALLEL = frozenset({"_thread", "concurrent", "multiprocessing", "subprocess", "threading"})
MACHINE = frozenset(
    {"ctypes", "getpass", "locale", "logging", "os", "pathlib", "platform", "shutil", "signal", "tempfile"}
)
CHANCE = frozenset({"secrets", "uuid"})
IMPURE_MODULES = CLOCKS | NETWORK | PARALLEL | MACHINE | CHANCE
ADDRESSING = "crescando/compute/kernels/program_columns.py", "ctypes"
"""The NumPy kernel of programs views the engine's own arrays by their addresses, as the compiled one does."""
CODE_CARRYING_MODULES = frozenset({"_pickle", "cloudpickle", "dill", "joblib", "marshal", "pickle", "shelve"})
SPARK_PLANNING = "crescando/spark/pushdown/planner.py", "pickle"
"""Spark pickles a data source and its partitions between its own processes. None of that reaches a store."""
CODE_CARRYING_CALLS = frozenset({"eval", "exec", "compile", "__import__"})
KERNEL_ANALYSIS = "crescando/compute/warming/linking/exports.py", "compile"
"""The linker compiles the package's own source to list the names that it reads, and does not run it."""
CLOCK_CALLS = frozenset({"now", "today", "utcnow"})

LAZY = frozenset({"pandas", "pyarrow", "polars", "pyspark", "rich", "prometheus_client"})
"""Extras: imported when needed, inside a function, so that the core installs without them."""

BUILT_ON_ARROW = ("crescando.files", "crescando.client.data.arrow_strings")
"""These import pyarrow at once, so the rule applies to imports of them."""

VAGUE_NAMES = frozenset({"utils", "util", "helpers", "helper", "common", "manager", "misc"})


@dataclass(frozen=True, slots=True)
class Fault:
    """One broken rule, and where."""

    path: str
    line: int
    rule: str
    text: str

    def __str__(self) -> str:
        return f"{self.path}:{self.line}: {self.rule}: {self.text}"


@dataclass(frozen=True, slots=True)
class Import:
    """One imported name, made absolute."""

    module: str
    line: int
    lazy: bool
    """Inside a function, or only for the type checker."""


def module_name(path: str) -> str:
    """Give the dotted name below ``crescando`` of a source path such as ``crescando/types.py``."""
    parts = PurePosixPath(path).with_suffix("").parts[1:]
    return ".".join(parts[:-1] if parts and parts[-1] == "__init__" else parts)


@lru_cache(maxsize=1)
def _nodes(tree: ast.Module) -> list[ast.AST]:
    """Walk a module once for all rules."""
    return list(ast.walk(tree))


def imports(path: str, tree: ast.Module) -> Iterator[Import]:
    """Give every import; ``from a import b`` counts as ``a.b``, be it a name or a module."""
    package = list(PurePosixPath(path).with_suffix("").parts[:-1])
    lazy_nodes = {
        id(child)
        for node in _nodes(tree)
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda) or _is_type_checking(node)
        for child in ast.walk(node)
    }
    for node in _nodes(tree):
        lazy = id(node) in lazy_nodes
        if isinstance(node, ast.Import):
            for alias in node.names:
                yield Import(alias.name, node.lineno, lazy)
        elif isinstance(node, ast.ImportFrom):
            base = package[: len(package) - node.level + 1] if node.level else []
            stem = ".".join([*base, *([node.module] if node.module else [])])
            for alias in node.names:
                yield Import(f"{stem}.{alias.name}", node.lineno, lazy)


def _is_type_checking(node: ast.AST) -> bool:
    return isinstance(node, ast.If) and "TYPE_CHECKING" in ast.dump(node.test)


def check(path: str, source: str) -> list[Fault]:
    """Give the faults of one module.

    Parameters
    ----------
    path : str
        Where it lies, with slashes, beginning with ``crescando/``.
    source : str
        Its text.
    """
    tree = ast.parse(source, path)
    name = module_name(path)
    found = [*imports(path, tree)]
    faults = [
        *_check_place(path, name),
        *_check_lazy(path, found),
        *_check_code_carrying(path, tree, found),
    ]
    if within(name, CORES) and not within(name, ("compute.warming",)):
        faults += _check_purity(path, tree, found)
    return faults


def within(name: str, homes: tuple[str, ...]) -> bool:
    """Say whether a module is one of `homes` or lies inside one (nothing lies inside the empty name)."""
    return any(name == home or (home != "" and name.startswith(home + ".")) for home in homes)


def _check_place(path: str, name: str) -> Iterator[Fault]:
    # The one exception is the top-level package of the private modules that several layers share.
    for part in name.removeprefix("common").split("."):
        if part in VAGUE_NAMES:
            yield Fault(path, 1, "name", f"{part!r} does not say what the module is for")


def _check_lazy(path: str, found: list[Import]) -> Iterator[Fault]:
    for item in found:
        package = item.module.partition(".")[0]
        if item.module.startswith(BUILT_ON_ARROW):
            package = "pyarrow"
        if package == "pyarrow" and f"crescando.{module_name(path)}".startswith(BUILT_ON_ARROW):
            continue
        if package in LAZY and not item.lazy:
            yield Fault(
                path, item.line, "lazy", f"{package} is optional or slow to load; import it inside a function"
            )


def _check_code_carrying(path: str, tree: ast.Module, found: list[Import]) -> Iterator[Fault]:
    for item in found:
        if item.module.partition(".")[0] in CODE_CARRYING_MODULES and (path, item.module) != SPARK_PLANNING:
            yield Fault(path, item.line, "code", f"{item.module} carries code between processes")
        if item.module in {f"builtins.{call}" for call in CODE_CARRYING_CALLS}:
            yield Fault(path, item.line, "code", f"{item.module} runs text")
    for node in _nodes(tree):
        if not isinstance(node, ast.Call):
            continue
        called = node.func
        if isinstance(called, ast.Name) and called.id in CODE_CARRYING_CALLS:
            if (path, called.id) != KERNEL_ANALYSIS:
                yield Fault(path, node.lineno, "code", f"{called.id}() runs text")
        elif (
            isinstance(called, ast.Attribute)
            and called.attr in CODE_CARRYING_CALLS
            and isinstance(called.value, ast.Name)
            and called.value.id in ("builtins", "__builtins__")
        ):
            yield Fault(path, node.lineno, "code", f"builtins.{called.attr}() runs text")


def _check_purity(path: str, tree: ast.Module, found: list[Import]) -> Iterator[Fault]:
    for item in found:
        package = (
            "time" if item.module.startswith("crescando.common.clock") else item.module.partition(".")[0]
        )
        if package in IMPURE_MODULES and (path, package) != ADDRESSING:
            yield Fault(path, item.line, "purity", f"a core imports {item.module}")
        if package == "random" and item.module not in ("random", "random.Random"):
            yield Fault(path, item.line, "purity", f"a core uses the global {item.module}")
        if item.module.startswith("numpy.random"):
            yield Fault(path, item.line, "purity", "a core uses numpy.random")
    hashing = {
        id(child)
        for node in _nodes(tree)
        if isinstance(node, ast.FunctionDef) and node.name == "__hash__"
        for child in ast.walk(node)
    }
    for node in _nodes(tree):
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name):
            whole = f"{node.value.id}.{node.attr}"
            if node.value.id == "random" and node.attr != "Random":
                yield Fault(path, node.lineno, "purity", f"a core uses the global {whole}")
            if whole in ("np.random", "numpy.random"):
                yield Fault(path, node.lineno, "purity", f"a core uses {whole}")
            if node.value.id in ("datetime", "date", "dt") and node.attr in CLOCK_CALLS:
                yield Fault(path, node.lineno, "purity", f"a core reads the clock by {whole}")
        elif (
            isinstance(node, ast.Call)
            and isinstance(node.func, ast.Name)
            and node.func.id in ("hash", "open", "print", "input")
            and id(node) not in hashing
        ):
            # hash() differs between processes; the others touch the world.
            yield Fault(path, node.lineno, "purity", f"a core calls {node.func.id}()")
