"""Placement rules for crescando: rows stay in their region, or have a copy in every availability zone.

In the placement interface (`zones`, `allows`), a zone is a named interval of the ring.
"""

from collections.abc import Mapping, Sequence
from hashlib import blake2b
from typing import Any

from numpy.typing import NDArray

from crescando.schema import CustomPartition, TableSchema

__all__ = ["EveryZone", "RegionPartitioner", "Regions"]


class RegionPartitioner:
    """Hash a key such as ``eu/4711`` into the part of the ring that belongs to its region."""

    def __init__(self, regions: Sequence[str], separator: str = "/") -> None:
        self.starts = _starts(regions)
        if not separator or any(separator in region for region in regions):
            raise ValueError(f"separator {separator!r} must not be empty or occur in the name of a region")
        self._separator = separator
        self._width = 2**64 // len(regions)

    def positions(self, column: NDArray[Any]) -> list[int]:
        """Return the ring position of each key."""
        return [self._position(key) for key in column.tolist()]

    def ranges(self, low: str | None, high: str | None) -> list[tuple[int, int]]:
        """Return the closed ring interval of each region that can have a key between the bounds."""
        return [
            (start, start + self._width - 1)
            for region, start in self.starts.items()
            if (low is None or low[: len(region)] <= region) and (high is None or region <= high)
        ]

    def _position(self, key: object) -> int:
        if not isinstance(key, str) or (region := key.partition(self._separator)[0]) not in self.starts:
            raise ValueError(
                f"key {key!r} must be a string 'REGION' or 'REGION{self._separator}...', where REGION is one "
                f"of {', '.join(self.starts)}"
            )
        hashed = int.from_bytes(blake2b(key.encode(), digest_size=8).digest(), "big")
        return self.starts[region] + hashed % self._width


class Regions:
    """Store the rows of a region only on nodes whose `label` names that region."""

    def __init__(self, regions: Sequence[str], label: str = "region") -> None:
        self._starts, self._label = _starts(regions), label

    def zones(self) -> Mapping[str, int]:
        """Return the first ring position of each region; the regions have equal shares."""
        return self._starts

    def allows(self, zone: str, owners: Sequence[Mapping[str, str]]) -> bool:
        """Return whether all owners are in the region."""
        return all(owner.get(self._label) == zone for owner in owners)

    def check_table(self, schema: TableSchema) -> None:
        """Refuse a partitioner with other regions, which would send rows to the wrong nodes."""
        if isinstance(schema.partition, CustomPartition) and schema.partition.plugin.name == "regions":
            starts = schema.partition.plugin.call().starts
            if starts != self._starts:
                raise ValueError(f"its partitioner has the regions {list(starts)}; use {list(self._starts)}")


class EveryZone:
    """Store at least one copy of every row in each availability zone, and none elsewhere."""

    def __init__(self, zones: Sequence[str], label: str = "zone") -> None:
        self._zones, self._label = set(_names("zones", zones)), label

    def zones(self) -> Mapping[str, int]:
        """Leave the ring undivided, since the rule is the same for all rows."""
        return {"all": 0}

    def allows(self, zone: str, owners: Sequence[Mapping[str, str]]) -> bool:
        """Return whether the owners span exactly the availability zones."""
        return {owner.get(self._label) for owner in owners} == self._zones


def _starts(regions: Sequence[str]) -> dict[str, int]:
    names = _names("regions", regions)
    return {name: index * (2**64 // len(names)) for index, name in enumerate(names)}


def _names(option: str, names: object) -> list[str]:
    if not (
        isinstance(names, list | tuple)
        and all(isinstance(name, str) and name for name in names)
        and 0 < len(set(names)) == len(names)
    ):
        raise ValueError(f"{option} must be a non-empty list of distinct names, not {names!r}")
    return sorted(names)
