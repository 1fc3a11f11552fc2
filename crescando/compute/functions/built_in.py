"""Importing this module registers all built-in functions; see `FunctionTable`."""

from importlib import import_module
from pkgutil import iter_modules

from crescando.compute import functions

for _module in iter_modules(functions.__path__):
    import_module(f"{functions.__name__}.{_module.name}")
