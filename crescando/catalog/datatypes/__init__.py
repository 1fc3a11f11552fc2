"""The column types. Each is one `Descriptor` in the module of its family, from which all layers read.

Entry point: `DataType.descriptor`.
Reading order: registry, numbers, strings, datetimes, arrays.
"""

from importlib import import_module

from crescando.catalog.datatypes.arrays import register_arrays
from crescando.catalog.datatypes.registry import BY_CLASS, POSTGRES, STORED_AS, TYPES, DataType

__all__ = ["BY_CLASS", "POSTGRES", "STORED_AS", "TYPES", "DataType"]

_FAMILIES = ("numbers", "vardecimal", "datetimes", "intervals", "networks", "strings")
"""The modules that register types, in their order."""

# Other modules derive tables from the registry when they are imported, so it must be complete here.
for _family in _FAMILIES:
    import_module(f"{__name__}.{_family}")
register_arrays()
