"""The binder's rules for each family of types. Importing a module adds them to the tables of `rules`.

Entry point: `crescando.sql.postgres.rules`.
"""

from importlib import import_module
from pkgutil import iter_modules

for _module in iter_modules(__path__):
    import_module(f"{__name__}.{_module.name}")
