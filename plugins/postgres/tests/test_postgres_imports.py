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
SERVICES = (
    "client.data.arrow client.data.printing client.futures.workers cluster.service_monitor mirror "
    "client.data.room client.execution.outages cluster.embedded memory.host_memory memory.pool "
    "nodes.server.systemd query.usage runtime.interpreter transactions.locks.load_locks "
    "client.locks.listing client.locks.table locking.messages locking.queues types "
    "client.execution.copied_rows client.execution.sql_types warming common.logs "
    "certificates cluster.served client.locks.questions common.text client.futures.waiting"
)
PUBLIC_MODULES = {f"crescando.{name}" for name in f"{DEFINITIONS} {SERVICES}".split()}
PUBLIC_MODULES |= {f"crescando.catalog.{name}" for name in CATALOG.split()}
FRONT_END = ("crescando.sql.", "crescando.catalog.datatypes.", "crescando.compute.functions.")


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
    paths = sorted(Path(crescando_postgres.__file__).parent.rglob("*.py"))

    found = {str(path): private_names(path.read_text(encoding="utf-8")) for path in paths}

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
