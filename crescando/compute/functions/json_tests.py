"""Tests whether strings are JSON, and whether its keys are unique."""

from typing import Any

from crescando.catalog.datatypes import json
from crescando.catalog.datatypes.registry import DataError
from crescando.compute.functions.registry import define


def _unique_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    if len(found := dict(pairs)) < len(pairs):
        raise DataError("22030", "duplicate JSON object key value")
    return found


_ANY_KEYS, _UNIQUE_KEYS = json.decoder(len), json.decoder(len, _unique_object)
_MEMBERS = json.decoder(len, tuple)


@define("json", "is_json", "_: text text bool -> bool")
def _is_json(string: str, kind: str, has_unique_keys: bool) -> bool:
    """Whether a string is a JSON `value`, `scalar`, `array` or `object`."""
    try:
        value = json.decoded(string, _UNIQUE_KEYS if has_unique_keys else _ANY_KEYS)
    except DataError as error:
        if error.sqlstate.startswith("54"):  # It exceeds a limit, but may be valid.
            raise
        return False
    return kind in (
        "value",
        "object" if type(value) is dict else "array" if type(value) is list else "scalar",
    )


@define("json", "json_with_unique_keys", "_: json -> json")
def _with_unique_keys(document: str) -> str:
    """A document, unless it is an object that repeats one of its own keys."""
    if type(members := json.decoded(document, _MEMBERS)) is tuple:
        _unique_object(list(members))
    return document
