"""The plug-in uses only crescando's public names, its SQL front end and the modules listed here."""

import ast
from pathlib import Path

import crescando_postgres
import pytest

import crescando

CATALOG = (
    "access constraints names namespaces originals sequences source_functions source_objects sources "
    "source_refusals user_types"
)
DEFINITIONS = "errors schema spec"
SERVICES = """
    certificates types common.heavy_entries common.lazy common.logs common.text
    compute.warming locking.messages locking.queues
    client.data.arrow client.data.printing client.data.room client.futures.waiting client.futures.workers
    client.execution.copied_rows client.execution.outages client.execution.sql_types
    client.locks.listing client.locks.questions client.locks.table client.locks.statements.load_locks
    client.memory.host_memory client.memory.pool query.usage
    composition.runtime.huge_pages composition.runtime.interpreter
    cluster.embedded cluster.nodes.server.systemd cluster.served cluster.service_monitor
    cluster.session.inspection
"""
PUBLIC_MODULES = {f"crescando.{name}" for name in f"{DEFINITIONS} {SERVICES}".split()}
PUBLIC_MODULES |= {f"crescando.catalog.{name}" for name in CATALOG.split()}
FRONT_END = ("crescando.sql.", "crescando.catalog.datatypes.", "crescando.compute.functions.")

MIRROR_PACKAGES = "catalog client cluster.session common compute expressions query.ddl roles.protocol"
FOR_MIRROR = tuple(f"crescando.{name}." for name in MIRROR_PACKAGES.split())
"""`mirror` builds its own commits, so it may also use the internals of the client."""

ENCODERS = ("types/compiled.py", "types/instants.py")
"""These encode whole columns, so they may also use `compute`."""


def is_public(name):
    module, _, last = name.rpartition(".")
    if name == "crescando" or name in PUBLIC_MODULES:
        return True
    if module == "crescando":
        return last in {*crescando.__all__, "__version__"}
    return (module in PUBLIC_MODULES or name.startswith(FRONT_END)) and not last.startswith("_")


def private_names(source):
    names = []
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Import():
                names += [alias.name for alias in node.names]
            case ast.ImportFrom(level=0):
                names += [f"{node.module}.{alias.name}" for alias in node.names]
            case ast.Attribute(value=ast.Name(id="crescando")):
                names.append(f"crescando.{node.attr}")
    return [name for name in names if name.split(".")[0] == "crescando" and not is_public(name)]


def test_every_module_imports_only_public_names():
    package = Path(crescando_postgres.__file__).parent

    found = {path: private_names(path.read_text(encoding="utf-8")) for path in sorted(package.rglob("*.py"))}
    for path in package.glob("mirror/*.py"):
        found[path] = [name for name in found[path] if not name.startswith(FOR_MIRROR)]
    for path in map(package.joinpath, ENCODERS):
        found[path] = [name for name in found[path] if not name.startswith("crescando.compute.")]

    assert found
    assert {path: names for path, names in found.items() if names} == {}


@pytest.mark.parametrize(
    "source",
    [
        "import crescando.cluster.session.store",
        "from crescando import client",
        "from crescando.cluster.session.store import Store",
        "from crescando.schema import _hidden",
        "def f():\n    return crescando.query",
    ],
)
def test_a_private_name_is_detected(source):
    assert len(private_names(source)) == 1
