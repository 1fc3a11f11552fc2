"""The path under which the manual of 0.8.0 shows `crescando.compute.functions.registry`."""

import sys

from crescando.compute.functions import registry

__path__: list[str] = []

sys.modules[f"{__name__}.registry"] = registry
