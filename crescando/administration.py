"""The paths under which the manual shows the classes of `crescando.cluster.administration`."""

import sys

from crescando.cluster.administration import api, events, moves, plans, progress, status, verification

__path__: list[str] = []

for _module in api, events, moves, plans, progress, status, verification:
    sys.modules[f"{__name__}.{_module.__name__.rpartition('.')[2]}"] = _module
