"""Copy cores cheaply and compute hashable keys of their state, without knowing their classes.

Invariants:

- Copies share immutable values. Each mutable object is copied once, so aliases are preserved.
- Values have equal keys only if they behave identically; dict order counts and set order does not.
- Random generators are shared, so they must be stateless.
"""

import enum
import random
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Hashable
from copy import copy
from dataclasses import fields, is_dataclass
from types import BuiltinFunctionType, FunctionType
from typing import Any

import msgspec
import numpy as np

_IMMUTABLE = (
    int,
    float,
    str,
    bytes,
    type(None),
    type,
    frozenset,
    enum.Enum,
    random.Random,
    FunctionType,
    BuiltinFunctionType,
)

_Memo = dict[int, Any]
_ATTRIBUTES: dict[type, tuple[str, ...]] = {}
_SHARED: dict[type, bool] = {}


def clone(value: Any) -> Any:
    """Return a deep copy that shares only immutable values."""
    return _clone(value, {})


def state_key(value: Any) -> Hashable:
    """Return a hashable key that is equal exactly for values in the same state."""
    return _state_key(value, {})


def _clone(value: Any, memo: _Memo) -> Any:
    kind = type(value)
    if _is_shared(kind):
        return value
    known = memo.get(id(value))
    if known is not None:
        return known
    copier = _COPIERS.get(kind)
    if copier is not None:
        return copier(value, memo)
    if isinstance(value, tuple):
        # A tuple is immutable, but its items may not be.
        parts = [_clone(part, memo) for part in value]
        if all(new is old for new, old in zip(parts, value, strict=True)):
            return value
        return kind(*parts) if hasattr(value, "_fields") else tuple(parts)
    if isinstance(value, msgspec.Struct):
        result = memo[id(value)] = copy(value)
        for name in kind.__struct_fields__:
            setattr(result, name, _clone(getattr(value, name), memo))
        return result
    result = memo[id(value)] = object.__new__(kind)
    for name in _attributes(kind):
        if hasattr(value, name):
            object.__setattr__(result, name, _clone(getattr(value, name), memo))
    if hasattr(value, "__dict__"):
        state = vars(result)
        for name, part in vars(value).items():
            state[name] = _clone(part, memo)
    return result


def _copy_dict(value: dict[Any, Any], memo: _Memo) -> dict[Any, Any]:
    result: dict[Any, Any]
    result = defaultdict(value.default_factory) if isinstance(value, defaultdict) else type(value)()
    memo[id(value)] = result
    for key, part in value.items():
        result[key] = _clone(part, memo)
    return result


def _copy_list(value: list[Any], memo: _Memo) -> list[Any]:
    result: list[Any] = []
    memo[id(value)] = result
    result.extend(_clone(part, memo) for part in value)
    return result


def _copy_deque(value: deque[Any], memo: _Memo) -> deque[Any]:
    result: deque[Any] = deque(maxlen=value.maxlen)
    memo[id(value)] = result
    result.extend(_clone(part, memo) for part in value)
    return result


def _copy_set(value: set[Any], memo: _Memo) -> set[Any]:
    result = memo[id(value)] = set(value)
    return result


def _copy_array(value: np.ndarray[Any, Any], memo: _Memo) -> np.ndarray[Any, Any]:
    result = memo[id(value)] = value.copy()
    return result


_COPIERS: dict[type, Callable[[Any, _Memo], Any]] = {
    dict: _copy_dict,
    OrderedDict: _copy_dict,
    defaultdict: _copy_dict,
    Counter: _copy_dict,
    list: _copy_list,
    deque: _copy_deque,
    set: _copy_set,
    np.ndarray: _copy_array,
}


def _is_shared(kind: type) -> bool:
    shared = _SHARED.get(kind)
    if shared is None:
        shared = issubclass(kind, _IMMUTABLE) or (
            issubclass(kind, msgspec.Struct) and bool(kind.__struct_config__.frozen)
        )
        _SHARED[kind] = shared
    return shared


def _attributes(kind: type) -> tuple[str, ...]:
    """Return the slot names of a class and its bases."""
    known = _ATTRIBUTES.get(kind)
    if known is None:
        found: dict[str, None] = {}
        for base in kind.__mro__:
            slots = base.__dict__.get("__slots__", ())
            names = (slots,) if isinstance(slots, str) else tuple(slots)
            found.update(dict.fromkeys(name for name in names if not name.startswith("__")))
        known = _ATTRIBUTES[kind] = tuple(found)
    return known


def _state_key(value: Any, memo: _Memo) -> Hashable:
    kind = type(value)
    if kind in _PLAIN:
        return value  # type: ignore[no-any-return]
    if issubclass(kind, random.Random):
        return kind.__qualname__
    if issubclass(kind, _IMMUTABLE):
        return value  # type: ignore[no-any-return]
    if issubclass(kind, tuple):
        return (kind, *[_state_key(part, memo) for part in value])
    if kind is np.ndarray:
        return (value.dtype.str, value.shape, value.tobytes())
    seen = memo.get(id(value))
    if seen is not None:
        return ("alias", seen)
    memo[id(value)] = len(memo)
    if issubclass(kind, dict):
        return (kind, *[(_state_key(key, memo), _state_key(part, memo)) for key, part in value.items()])
    if kind is set:
        return (set, frozenset(value))
    if kind is list or kind is deque:
        return (kind, *[_state_key(part, memo) for part in value])
    if issubclass(kind, msgspec.Struct):
        names: tuple[str, ...] = kind.__struct_fields__
    elif is_dataclass(kind):
        names = tuple(field.name for field in fields(kind))
    else:
        names = (*_attributes(kind), *getattr(value, "__dict__", ()))
    return (kind, *[_state_key(getattr(value, name, None), memo) for name in names])


_PLAIN = frozenset({int, float, str, bytes, bool, type(None)})
