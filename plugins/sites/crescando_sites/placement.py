"""The placement that lets every site serve all rows."""

from collections.abc import Mapping, Sequence


class EverySite:
    """Store at least one copy of every row in each site, identified by the node label ``site``."""

    def __init__(self, sites: Sequence[str]) -> None:
        if not (isinstance(sites, list | tuple) and sites and all(isinstance(name, str) for name in sites)):
            raise ValueError(f"sites must be a list of site names, such as ['east', 'west'], not {sites!r}")
        self._sites = set(sites)

    def zones(self) -> Mapping[str, int]:
        """Leave the ring undivided."""
        return {"all": 0}

    def allows(self, zone: str, owners: Sequence[Mapping[str, str]]) -> bool:
        """Return whether the owners span exactly the sites."""
        return {owner.get("site") for owner in owners} == self._sites
