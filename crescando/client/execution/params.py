"""Copy statement parameters that are used after the call returns, when the caller may have changed them."""

import copy
from typing import Any

from crescando.catalog.datatypes.array_literals import starting_at
from crescando.expressions.binder.template import Params
from crescando.expressions.parameters import by_key
from crescando.sql.constant import StoredList


def copied(params: Any) -> Params:
    """Copy parameters, since a worker or a second attempt reads them after the call has returned."""
    if params is None or type(params) in (tuple, list):
        return tuple(params or ())
    return dict(params) if type(params) is dict else by_key(params)


def detached(params: Any) -> Params:
    """Copy parameters together with their mutable values, such as the list of an IN."""
    if params is None:
        return ()
    if type(params) in (tuple, list):
        return tuple(map(_detached, params))
    return {key: _detached(value) for key, value in by_key(params).items()}


def _detached(value: Any) -> Any:
    if isinstance(value, (bytearray, memoryview)):
        return bytes(value)
    if isinstance(value, (list, tuple, set)) and type(value) is not StoredList:
        return starting_at(getattr(value, "lower", 1), map(_detached, value))
    return copy.deepcopy(value) if hasattr(value, "shape") else value
