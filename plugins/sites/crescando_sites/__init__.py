"""One crescando store over several data centres, by hierarchical atomic broadcast (FP00)."""

from crescando_sites.member import Sites
from crescando_sites.placement import EverySite

__all__ = ["EverySite", "Sites"]
