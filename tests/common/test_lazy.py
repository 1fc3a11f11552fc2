"""Lazy imports and lazy tables behave as if everything had been imported.

This process has imported most modules, so the tables are examined in new ones.
"""

import ast
import itertools
import subprocess
import sys
from importlib import import_module
from importlib._bootstrap import _DeadlockError
from pathlib import Path
from unittest.mock import Mock

import pytest

import crescando
from crescando.common.lazy import LazyTable, Placeholder, lazy_import
from crescando.sql.postgres import overloads, rules
from crescando.sql.postgres.types import BOOL, FLOAT8, INT4, NUMERIC, TEXT, UNKNOWN
from crescando.sql.postgres.values import Value
from crescando.sql.tree import Node

PACKAGE = Path(crescando.__file__).parent

TABLES = """
import importlib, os, sys
from pathlib import Path
from crescando.common.lazy import LazyTable
from crescando.compute import functions
from crescando.compute.functions import registry
from crescando.sql import postgres
from crescando.sql.postgres import rules

tables = {k: v for x in (registry, rules) for k, v in vars(x).items() if isinstance(v, LazyTable)}
modules = [
    ".".join([package.__name__, *path.relative_to(package.__path__[0]).with_suffix("").parts])
    for package in (functions, postgres)
    for path in sorted(Path(package.__path__[0]).rglob("[a-z]*.py"))
]
"""

UNLISTED = """
def entries():
    for title, table in tables.items():
        for key, value in table.entries.items():
            for each in value if isinstance(value, list) else [value]:
                yield title, key, id(each)

def execute(loader, module, original=importlib.machinery.SourceFileLoader.exec_module):
    before = set(entries())
    original(loader, module)
    for each in set(entries()) - before:
        owners.setdefault(each, module.__name__)  # The innermost import ends first.

owners, listed = {}, {title: dict(table._pending) for title, table in tables.items()}
importlib.machinery.SourceFileLoader.exec_module = execute
for name in modules:
    importlib.import_module(name)
assert len(owners) > 1_500
for (title, key, _), owner in owners.items():
    if owner not in listed[title].get(key.split()[0], ()):
        print(f"{title} does not list {key!r} under {owner}")
for title in ("FUNCTIONS", "CALLS", "AGGREGATES", "SETS", "CASTS", "KEYS", "PARAMETERS"):
    for key in listed[title].keys() - {each.split()[0] for each in tables[title]}:
        print(f"{title} lists {key!r}, which no module adds")
"""

IN_BOTH_ORDERS = """
def described(each):
    if isinstance(each, list):
        return [described(x[1]) + repr(x[0]) if isinstance(x, tuple) else described(x) for x in each]
    return getattr(each, "operator", None) or (each.__module__ + each.__name__ if callable(each) else "")

for order in (modules, modules[::-1], []):
    if os.fork() == 0:
        for name in order:
            importlib.import_module(name)
        keys = [(table, key) for table in tables.values() for key in sorted(table)]
        print([(key, described(table[key])) for table, key in keys], flush=True)
        os._exit(0)
    os.wait()
"""

INTERRUPTED = """
def interrupt(frame, event, argument):
    if frame.f_code.co_name == "<module>" and frame.f_globals["__name__"].endswith(MODULE):
        return after_registration

def after_registration(frame, event, argument):
    if KEY in table.entries:
        raise KeyboardInterrupt
    return after_registration

table = tables[TITLE]
sys.settrace(interrupt)
try:
    table[KEY]
except KeyboardInterrupt:
    sys.settrace(None)
    stale = list(table.entries[KEY])
    print(len(table[KEY]) >= len(stale), any(x is y for x in stale[-1:] for y in table[KEY]))
"""

REPEATED = """
def execute(loader, module, original=importlib.machinery.SourceFileLoader.exec_module):
    original(loader, module)
    if module.__name__ in uninterrupted:
        uninterrupted.remove(module.__name__)
        raise KeyboardInterrupt

uninterrupted = set(modules if IS_INTERRUPTED else ())
importlib.machinery.SourceFileLoader.exec_module = execute
for name in modules:
    while name not in sys.modules:
        try:
            importlib.import_module(name)
        except KeyboardInterrupt:
            pass
for table in tables.values():
    print(sorted((key, len(each) if isinstance(each, list) else 1) for key, each in table.items()))
"""

HALF_REGISTERED = """
def interrupt(frame, event, argument):
    if frame.f_code is registry.allow.__code__:
        if event == "line" and "erf" in registry.OPERATORS.entries:
            raise KeyboardInterrupt
        return interrupt

sys.settrace(interrupt)
try:
    registry.FUNCTIONS["erf"]
except KeyboardInterrupt:
    print("erf" in registry.FUNCTIONS.entries, registry.FUNCTIONS["erf"].operator)
"""

FORKED = """
import signal, threading, time, warnings

def execute(loader, module, original=importlib.machinery.SourceFileLoader.exec_module):
    if not has_begun.is_set():
        has_begun.set()
        time.sleep(0.2)
    original(loader, module)

warnings.simplefilter("ignore", DeprecationWarning)
has_begun = threading.Event()
importlib.machinery.SourceFileLoader.exec_module = execute
threading.Thread(target=registry.NAMES.get, args=["erf"]).start()
has_begun.wait()
if os.fork() == 0:
    signal.alarm(20)
    os._exit("erf" not in registry.NAMES)
print(os.wait()[1])
"""

WITHOUT_DESCRIPTORS = """
import contextlib, os, resource, threading
from crescando.common.lazy import resolve_all
from crescando.engine.scan import engine

def first_use():
    resolve_all(engine)
    print(type(engine.TableSample).__name__)

resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))
with contextlib.ExitStack() as files:
    with contextlib.suppress(OSError):
        while True:
            files.callback(os.close, os.open(os.devnull, os.O_RDONLY))
    try:
        first_use()
    except OSError:
        print("refused")
    (thread := threading.Thread(target=first_use, name="crescando-scan-0")).start()
    thread.join(0.2)
"""

AT_ONCE = """
import importlib, sys, threading, time, crescando

def execute(loader, module, original=importlib.machinery.SourceFileLoader.exec_module):
    if module.__name__ in ("crescando.catalog.datatypes", "crescando.compute.statement", "crescando.engine"):
        time.sleep(0.1)  # Meanwhile, the other threads reach modules of this package.
    original(loader, module)

importlib.machinery.SourceFileLoader.exec_module = execute
for name in ("open", "col", "functions", "expr", "backup", "connect", "load_file", "TableSchema"):
    threading.Thread(target=getattr, args=(crescando, name)).start()
"""

LIKE = """
import sys, crescando
with crescando.open() as store:
    store.sql("CREATE TABLE t (id BIGINT PRIMARY KEY, s TEXT)")
    store.sql("INSERT INTO t VALUES (1, 'ab')")
    assert store.sql("SELECT id FROM t WHERE s LIKE '%b'").rows() == [(1,)]
print(*sys.modules)
"""


def output_of(program):
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=120)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def test_a_placeholder_replaces_itself():
    namespace = {}
    lazy_import(namespace, "fractions", "Fraction")
    lazy_import(namespace, "xml", "dom")
    placeholder = namespace["Fraction"]

    assert type(placeholder) is Placeholder
    assert isinstance(placeholder(1, denominator=2), placeholder)
    assert namespace["Fraction"] is import_module("fractions").Fraction
    assert namespace["dom"].Node is import_module("xml.dom").Node
    assert namespace["dom"] is sys.modules["xml.dom"]


def test_isinstance_imports_nothing():
    assert not isinstance(1, Placeholder({}, "no_such_module", "Class"))


def test_a_failed_import_is_repeated():
    table = LazyTable("crescando", {"no_such_module": "key"})
    assert "other" not in table
    for _ in range(2):
        with pytest.raises(ImportError):
            table.get("key of two words")


def test_the_tables_list_every_name_under_its_module():
    assert output_of(TABLES + UNLISTED) == ""


def test_the_tables_do_not_depend_on_the_order_of_imports():
    first, *others = output_of(TABLES + IN_BOTH_ORDERS).splitlines()
    assert others == [first, first]


@pytest.mark.parametrize(
    ("title", "key", "module"), [("OVERLOADS", "erf", "special"), ("CALLS", "array_reverse", "array_order")]
)
def test_an_interrupted_import_leaves_no_stale_entry(title, key, module):
    assert output_of(f"{TABLES}\nTITLE, KEY, MODULE = {title, key, module}\n{INTERRUPTED}") == "True False\n"


def test_every_family_can_be_imported_again_after_an_interrupt():
    interrupted, plain = (output_of(f"{TABLES}\nIS_INTERRUPTED = {x}\n{REPEATED}") for x in (True, False))
    assert interrupted == plain


def test_an_interrupted_registration_is_completed():
    assert output_of(TABLES + HALF_REGISTERED) == "False erf\n"


def test_threads_can_use_the_package_for_the_first_time_at_once():
    assert output_of(AT_ONCE) == ""


def test_an_import_is_repeated_after_a_deadlock(monkeypatch):
    outcomes = Mock(side_effect=[_DeadlockError(), ast])
    monkeypatch.setattr("crescando.common.lazy.import_module", outcomes)
    assert Placeholder({}, "ast", "parse")._resolve() is ast.parse


def test_a_fork_waits_for_the_import_of_a_family():
    assert output_of(TABLES + FORKED) == "0\n"


def test_only_the_threads_of_a_store_wait_for_a_file_descriptor():
    assert output_of(WITHOUT_DESCRIPTORS) == "refused\ntype\n"


def test_competing_rules_have_a_precedence():
    tables = [each for each in vars(rules).values() if isinstance(each, rules.Rules)]
    owners = [{rule.__module__ for rule in listed} for table in tables for listed in table.values()]
    assert {x.rpartition(".")[2] for each in owners if len(each) > 1 for x in each} == set(rules.PRECEDENCE)


@pytest.mark.parametrize("name", sorted(rules._GENERIC_NAMES))
def test_other_families_ignore_plain_operands(name):
    values = [Value(Node("column"), kind) for kind in (BOOL, FLOAT8, INT4, NUMERIC, TEXT, UNKNOWN)]
    others = [x for x in dict(rules.CALLS)[name] if not x.__module__.endswith(rules._PLAIN_FAMILIES)]
    for count, rule in itertools.product(range(3), others):
        for operands in itertools.product(values, repeat=count):
            assert rule(name, operands, overloads.plain_call) is None


def test_like_imports_only_its_own_family():
    modules = {each.removeprefix("crescando.compute.functions.") for each in output_of(LIKE).split()}
    assert "strings" in modules
    assert not modules & {"arrays", "json_access", "networks", "timestamps"}


def lazy_imports(tree):
    """Return the module and name of each lazy import, and those that the type checker sees."""
    calls = [x for x in ast.walk(tree) if isinstance(x, ast.Call) and ast.unparse(x.func) == "lazy_import"]
    blocks = [x for x in tree.body if isinstance(x, ast.If) and ast.unparse(x.test) == "TYPE_CHECKING"]
    checked = [x for block in blocks for x in block.body if isinstance(x, ast.ImportFrom)]
    return (
        {(call.args[1].value, each.value) for call in calls for each in call.args[2:]},
        {(each.module, alias.name) for each in checked for alias in each.names if not alias.asname},
    )


def local_variables(function):
    found = [each for each in ast.walk(function) if isinstance(each, ast.Name)]
    bound = {each.arg for each in ast.walk(function) if isinstance(each, ast.arg)}
    bound.update(each.id for each in found if isinstance(each.ctx, ast.Store))
    return [each for each in found if each.id in bound]


def misused(tree, names):
    """Return the uses of some names that a placeholder does not support."""
    allowed = set()
    for node in ast.walk(tree):
        if isinstance(node, ast.FunctionDef):
            allowed.update(local_variables(node))
        match node:
            case ast.Call(func=ast.Name("isinstance"), args=[_, classes]):
                allowed.update(classes.elts if isinstance(classes, ast.Tuple) else [classes])
            case ast.Call(func=used) | ast.Attribute(value=used, ctx=ast.Load()):
                allowed.add(used)
            case ast.TypeAlias(value=used):
                allowed.update(ast.walk(used))
            case ast.arg(annotation=used) | ast.AnnAssign(annotation=used) | ast.FunctionDef(returns=used):
                allowed.update(ast.walk(used) if used else ())
            case ast.AsyncFunctionDef(returns=used) if used:
                allowed.update(ast.walk(used))
    found = (x for x in ast.walk(tree) if isinstance(x, ast.Name) and x.id in names and x not in allowed)
    return [(each.lineno, each.id) for each in found]


def test_lazy_names_are_declared_and_used_as_placeholders_allow():
    sources = {path: path.read_text() for path in PACKAGE.rglob("*.py")}
    trees = {path: ast.parse(source) for path, source in sources.items() if " lazy_import(" in source}
    faults = []
    for path, tree in trees.items():
        lazy, declared = lazy_imports(tree)
        faults += [(path, each) for each in (*(lazy - declared), *misused(tree, {x for _, x in lazy}))]
    assert faults == []


@pytest.mark.parametrize(
    "use", ["x == A", "class B(A): pass", "try: pass\nexcept A: pass", "x = A", "A.x = 1"]
)
def test_planted_misuse_is_found(use):
    assert misused(ast.parse(f"A(); A.x; isinstance(x, (A, int))\n{use}"), {"A"})[0][0] > 1
