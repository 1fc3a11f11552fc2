"""A private copy of the `datetime` module, as `dt`.

Libraries that freeze the clock in tests replace `date` and `datetime` with subclasses in every loaded module,
after which a comparison of types fails. So write ``dt.date``, and never bind either class to a global name.
"""

import datetime
from types import ModuleType
from typing import TYPE_CHECKING

__all__ = ["dt"]

if TYPE_CHECKING:
    import datetime as dt
else:
    import _datetime

    dt = ModuleType("datetime")
    vars(dt).update({name: getattr(_datetime, name) for name in datetime.__all__})
    # The clock may already be frozen.
    dt.datetime, dt.date = (each for each in dt.datetime.__mro__ if each.__module__ == "datetime")
