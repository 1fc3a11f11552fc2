"""Find plug-ins by name, through the entry-point groups ``crescando.<kind>``.

An entry point names a factory, usually a class, which receives the options as keyword arguments. Its
``version`` attribute (1 by default) must change whenever it becomes incompatible with running peers or
stored data. Only plug-ins that are asked for are imported.

A factory that is passed as an object is named by its import path. If a notebook defines it again, the name
denotes the latest definition, but an open store keeps the one that it was given.
"""

import json
import sys
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from importlib import import_module
from typing import TYPE_CHECKING, Any

import msgspec

from crescando.errors import PluginError

if TYPE_CHECKING:
    from importlib.metadata import EntryPoint

KINDS = ("transport", "consensus", "routing", "engine", "partitioner", "placement", "function")

BUILT_IN = {
    ("transport", "tls"): "crescando.transport.network:tls",
    ("consensus", "multipaxos"): "crescando.consensus.multipaxos.plugin:MultiPaxos",
    ("routing", "rubberband"): "crescando.routing.rubberband.config:Rubberband",
    ("routing", "broadcast"): "crescando.routing.broadcast:FullReplication",
    ("engine", "scan"): "crescando.engine.scan.engine:create",
    ("engine", "kv"): "crescando.engine.kv.engine:create",
    ("partitioner", "hash"): "crescando.schema:hash_partition",
    ("partitioner", "range"): "crescando.schema:range_partition",
    ("partitioner", "reference"): "crescando.schema:reference_partition",
}
"""This package's own entry points. Finding any other reads the metadata of every installed package."""

Factory = Callable[..., Any]

_PASSED: dict[tuple[str, str], Factory] = {}
"""Factories that were passed as objects and are not installed; only this process can find them."""

_DEFINITIONS: dict[tuple[str, int], Factory] = {}
"""All factories that were ever in `_PASSED`, by name and `Plugin.definition`."""


@dataclass(frozen=True, slots=True)
class Configured:
    """A plug-in with options; created by `plugin`."""

    plugin: str | Factory
    options: str


class Plugin(msgspec.Struct, frozen=True, array_like=True):
    """A selected plug-in as processes compare and store it; `options` is canonical JSON.

    `definition` identifies a passed factory in the process that selected it. It is not compared or stored.
    """

    kind: str
    name: str
    version: str
    options: str = "{}"
    definition: int = 0

    @property
    def _identity(self) -> tuple[str, ...]:
        return self.kind, canonical_name(self.name), self.version, self.options

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Plugin) and self._identity == other._identity

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash((self.kind, self.version, self.options))

    def __str__(self) -> str:
        return f"{self.kind} plug-in {self.name!r}"

    @property
    def factory(self) -> Any:
        """The factory; raises `PluginError` if it is not installed here in this version."""
        factory = _DEFINITIONS.get((self.name, self.definition)) or _load(self.kind, self.name)
        if version_of(factory) != self.version:
            raise PluginError(
                f"{self} has version {version_of(factory)} here, but the store uses version {self.version}; "
                "install the matching release"
            )
        return factory

    def call(self, *arguments: Any, method: str = "") -> Any:
        """Call the factory, or one of its methods, with the options; any failure is a `PluginError`."""
        factory = self.factory
        try:
            return (getattr(factory, method) if method else factory)(*arguments, **json.loads(self.options))
        except PluginError:
            raise
        except Exception as error:
            raise PluginError(f"{self} cannot be used: {str(error) or type(error).__name__}") from error


Choice = str | Factory | Configured
"""How users name a plug-in."""


def plugin(name: str | Factory, /, **options: Any) -> Configured:
    """Select a plug-in with options: ``crescando.open(routing=crescando.plugin("static", tables=...))``.

    Parameters
    ----------
    name : str or callable
        The name of an installed plug-in, or a factory.
    **options
        Strings, numbers, booleans, lists and dicts. Dict keys are sorted.
    """
    try:
        return Configured(name, json.dumps(options, sort_keys=True, allow_nan=False))
    except (TypeError, ValueError) as error:
        raise PluginError(f"the options of plug-in {name!r} must be JSON values: {error}") from error


def select(kind: str, choice: Choice) -> Plugin:
    """Resolve a user's choice; raises `PluginError` if there is no such plug-in."""
    given, options = (choice.plugin, choice.options) if isinstance(choice, Configured) else (choice, "{}")
    if not isinstance(given, str) and not callable(given):
        raise PluginError(f"{kind} must be a name or a factory, not {given!r}; pass the class itself")
    name = given if isinstance(given, str) else _name_of(kind, given)
    factory = _load(kind, name)
    # A choice by name must have the same encoding on all nodes.
    is_passed = not isinstance(given, str) and (kind, name) in _PASSED
    return Plugin(kind, name, version_of(factory), options, id(factory) if is_passed else 0)


def canonical_name(name: str) -> str:
    """Return a name that does not depend on whether the main module is that of a spawned worker."""
    return name.replace("__mp_main__:", "__main__:")


def installed(kind: str) -> list[EntryPoint]:
    """Return the entry points of one kind, sorted by name."""
    return sorted(_entry_points(kind), key=lambda each: each.name)


def version_of(factory: object) -> str:
    """Return the compatibility version of a factory."""
    return str(getattr(factory, "version", 1))


def refresh() -> None:
    """Forget what is installed, after ``sys.path`` or its packages have changed."""
    _all_entry_points.cache_clear()
    _import.cache_clear()


@cache
def _all_entry_points() -> tuple[EntryPoint, ...]:
    from importlib.metadata import entry_points

    found = entry_points()
    return tuple(each for kind in KINDS for each in found.select(group=f"crescando.{kind}"))


def _entry_points(kind: str) -> list[EntryPoint]:
    return [each for each in _all_entry_points() if each.group == f"crescando.{kind}"]


def _name_of(kind: str, factory: Factory) -> str:
    """Return a factory's entry-point name, or else register it for this process under its import path."""
    path = f"{getattr(factory, '__module__', '')}:{getattr(factory, '__qualname__', type(factory).__name__)}"
    package = path.partition(":")[0].partition(".")[0]
    for entry in installed(kind):
        if entry.module.partition(".")[0] == package and _import(kind, entry.name) is factory:
            return entry.name
    name = canonical_name(path)
    is_anonymous = "<" in path or not hasattr(factory, "__qualname__") or hasattr(factory, "__self__")
    if kind == "partitioner" and is_anonymous:
        # Lambdas and closures share a path, and the tables of one store can use several of them.
        while _PASSED.get((kind, name), factory) != factory:
            name += "'"
    _PASSED[kind, name] = _DEFINITIONS[name, id(factory)] = factory
    return name


def _load(kind: str, name: str) -> Any:
    if ":" not in name:
        return _import(kind, name)
    name = canonical_name(name)
    while (kind, name) not in _PASSED and name.endswith("'"):
        name = name[:-1]
    return _PASSED.get((kind, name)) or _in_main_module(kind, name) or _import(kind, name)


def _in_main_module(kind: str, name: str) -> Factory | None:
    """Find a partitioner class of the running program. A name from the catalog must reach no other code."""
    module, _, attribute = name.partition(":")
    if kind != "partitioner" or module != "__main__":
        return None
    found = getattr(sys.modules.get(module), attribute, None)
    return found if isinstance(found, type) and hasattr(found, "positions") else None


@cache
def _import(kind: str, name: str) -> Any:
    if (kind, name) in BUILT_IN:
        module, _, attribute = BUILT_IN[kind, name].partition(":")
        return getattr(import_module(module), attribute)
    found = {each.value: each for each in _entry_points(kind) if each.name == name}
    if not found and ":" in name:
        path = name.rpartition(":")[2]
        raise PluginError(
            f"{kind} plug-in {name!r} is not installed, because it was passed as a class; call "
            f"crescando.registry.select({kind!r}, {'factory' if '<' in path else path}) first in this program"
        )
    if not found:
        names = ", ".join(each.name for each in installed(kind)) or "none"
        raise PluginError(
            f"{kind} plug-in {name!r} is not installed (installed: {names}); install it or correct the name"
        )
    if len(found) > 1:
        raise PluginError(f"{kind} plug-in {name!r} is provided by {' and '.join(found)}; uninstall one")
    try:
        return next(iter(found.values())).load()
    except Exception as error:
        raise PluginError(f"{kind} plug-in {name!r} cannot be imported: {error!r}; reinstall it") from error
