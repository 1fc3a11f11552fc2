"""The `Placement` contract: which nodes may store which part of the ring, by their labels.

Rubberband calls the plug-in through `PlacementRule`, for the first ring, each ring change and each new table.
"""

import operator
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Protocol

from crescando.errors import PluginError
from crescando.registry import Plugin
from crescando.schema import TableSchema
from crescando.types import RING_MAX, KeyRange

Labels = tuple[tuple[str, str], ...]
"""A node's labels as sorted (name, value) pairs."""


class Placement(Protocol):
    """A rule for the location of replicas; the factory receives the options as keyword arguments.

    Results must depend on the arguments and the options only, because every process evaluates the rule.

    The optional method ``check_table(schema)`` raises an exception to refuse a new table, for example one
    whose partitioner does not match the zones.
    """

    def zones(self) -> Mapping[str, int]:
        """Return the first ring position of each zone, by name. One zone must start at 0.

        A zone ends where the next one starts. A storage node stores rows of one zone only.
        """

    def allows(self, zone: str, owners: Sequence[Mapping[str, str]]) -> bool:
        """Return whether nodes with these labels may together hold all replicas of a range in a zone.

        The order of `owners` has no meaning, and any label can be missing.
        """


class PlacementRule:
    """A loaded placement plug-in whose results are validated; every failure is a `PluginError`."""

    def __init__(self, plugin: Plugin) -> None:
        self.plugin = plugin
        self._placement: Placement = plugin.call()
        try:
            found = sorted((operator.index(at), name) for name, at in self._placement.zones().items())
        except Exception as error:
            raise PluginError(f"{plugin} failed in zones(): {error!r}") from error
        starts = [at for at, _ in found]
        if starts[:1] != [0] or starts[-1] > RING_MAX or len(set(starts)) < len(starts):
            raise PluginError(
                f"{plugin} returned zones that start at {starts}; the positions must be distinct, "
                "lie in [0, 2**64) and include 0"
            )
        self.names = tuple(name for _, name in found)
        self.zones = tuple(map(KeyRange, starts, [*(at - 1 for at in starts[1:]), RING_MAX]))

    def allows(self, zone: int, owners: Iterable[Labels]) -> bool:
        """Evaluate the rule for the zone with this index."""
        name, ordered = self.names[zone], sorted(owners)
        try:
            # The second call exposes some nondeterministic rules before they make processes disagree.
            first, second = (self._placement.allows(name, list(map(dict, ordered))) for _ in range(2))
        except Exception as error:
            raise PluginError(
                f"{self.plugin} failed in allows({name!r}, {list(map(dict, ordered))}): {error!r}"
            ) from error
        if not isinstance(first, bool):
            raise PluginError(f"{self.plugin} must return a bool from allows(), not {type(first).__name__}")
        if first is not second:
            raise PluginError(f"{self.plugin} is not deterministic: allows() returned both True and False")
        return first

    def table_refusal(self, schema: TableSchema) -> str:
        """Return why the plug-in refuses a new table, or an empty string."""
        if check := getattr(self._placement, "check_table", None):
            try:
                check(schema)
            except Exception as error:  # noqa: BLE001  # A plug-in's failure must not stop the routers.
                return f"{self.plugin} refuses table {schema.name!r}: {str(error) or type(error).__name__}"
        return ""


def rule_of(plugin: Plugin) -> PlacementRule:
    """Load a placement plug-in."""
    return _rule_of(plugin, id(plugin.factory))


@lru_cache(maxsize=64)
def _rule_of(plugin: Plugin, _definition: int) -> PlacementRule:
    return PlacementRule(plugin)
