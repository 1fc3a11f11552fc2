"""Let the modules of this folder run on the previous release, whose packages had other places."""

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import find_spec

_COMPUTE = "columns expressions functions guard kernels regex scalar statement"
_NESTED = """
    catalog.datatypes client.memory client.transactions cluster.administration cluster.dashboard cluster.nodes
    cluster.session composition.backend composition.durability composition.runtime compute.warming
    roles.protocol cluster.backups tools.cli tools.demo
"""
_FORMER = {f"crescando.compute.{each}": f"crescando.engine.{each}" for each in _COMPUTE.split()} | {
    f"crescando.{each}": f"crescando.{each.partition('.')[2]}" for each in _NESTED.split()
}
_NEW_PACKAGES = "crescando.compute", "crescando.tools"


def former_name(module):
    """Return the name that one of today's modules has in the previous release."""
    package = ".".join(module.split(".")[:3])
    return _FORMER.get(package, package) + module.removeprefix(package)


class _Finder:
    """Imports a module of the previous release under today's name."""

    def find_spec(self, name, *_):
        if name in _NEW_PACKAGES or former_name(name) != name:
            return ModuleSpec(name, self, is_package=True)
        return None

    def create_module(self, spec):
        return None

    def exec_module(self, module):
        if module.__name__ not in _NEW_PACKAGES:
            sys.modules[module.__name__] = import_module(former_name(module.__name__))


def adapt_previous_release():
    if find_spec("crescando.compute") is None:
        sys.meta_path.insert(0, _Finder())
