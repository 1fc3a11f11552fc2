"""A private `time` module, for timers and deadlines.

Libraries that freeze the clock in tests replace its functions in every loaded module, which would stop a
store's timers or make them jump. They cannot find these. SQL's ``now()`` uses the application's clock.
"""

from importlib.machinery import BuiltinImporter
from importlib.util import module_from_spec
from typing import TYPE_CHECKING

__all__ = ["monotonic", "perf_counter", "time"]

if TYPE_CHECKING:
    import time
else:
    time = module_from_spec(BuiltinImporter.find_spec("time"))
    BuiltinImporter.exec_module(time)

monotonic, perf_counter = time.monotonic, time.perf_counter
