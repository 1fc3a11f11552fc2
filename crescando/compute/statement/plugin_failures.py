"""The messages of failed function plug-ins, by the codes that stand for them in an array of row errors.

A code is never reused, so it cannot denote the message of another failure. From its lowest bit, it has the
byte `PLUGIN_CODES.start`, the number of the function, and a serial number. It thus still names its function
after its message has been discarded, and still denotes a plug-in's failure if it is truncated to a byte.
"""

from itertools import count

PLUGIN_CODES = range(96, 1 << 64)
"""These follow the codes of all other causes."""

PLUGIN_FAILURE = "function plug-in "
"""How the message of such a failure begins."""

KEPT_MAX = 16_384
"""The most recent messages that a process keeps."""

_FUNCTION_SHIFT, _SERIAL_SHIFT = 8, 24

_serials = count(1)
_functions = ["?"]
_recent: dict[int, tuple[int, str]] = {}
"""A ring buffer of codes and their problems, indexed by serial number. Each access is atomic."""


def record(function: str, problem: str) -> int:
    """Return a new code for a failure."""
    if function not in _functions:
        _functions.append(function)
    serial = next(_serials)
    code = serial << _SERIAL_SHIFT | _functions.index(function) << _FUNCTION_SHIFT | PLUGIN_CODES.start
    _recent[serial % KEPT_MAX] = code, problem
    return code


def message_of(code: int) -> str:
    """Return the message for a result of `record`."""
    function = _functions[code % (1 << _SERIAL_SHIFT) >> _FUNCTION_SHIFT]
    kept, problem = _recent.get((code >> _SERIAL_SHIFT) % KEPT_MAX, (0, ""))
    if kept != code:
        problem = "failed among too many other calls to keep the reason; retry to see it"
    return f"{PLUGIN_FAILURE}{function!r} {problem}"
