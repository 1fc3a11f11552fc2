"""The tables that statements can see. Sessions import this module at start-up, so it loads no parser."""

from collections import deque

from crescando.client.execution.dispatcher import Catalog
from crescando.types import HIDDEN


class VisibleSchemas:
    """Removes the hidden tables from catalogs, and returns one object for as long as they are equal."""

    def __init__(self) -> None:
        self._latest: tuple[Catalog | None, Catalog] = None, {}
        self._recent = deque[tuple[Catalog, Catalog]](maxlen=16)
        """Transactions with DDL have catalogs of their own, which must not displace the common one."""

    def of(self, catalog: Catalog) -> Catalog:
        """Return the tables and views of a catalog that are not hidden."""
        known, visible = self._latest
        if catalog is not known:
            recent = self._recent.copy()
            if (found := next((each for each in recent if each[0] is catalog), None)) is None:
                new = catalog
                if HIDDEN in "".join(catalog):
                    new = {name: schema for name, schema in catalog.items() if not name.startswith(HIDDEN)}
                self._recent.appendleft(
                    found := (catalog, next((x for _, x in recent if _are_equal(x, new)), new))
                )
            _, visible = self._latest = found
        return visible


def _are_equal(first: Catalog, second: Catalog) -> bool:
    """Compare two catalogs, beginning with the newest table, in which they usually differ."""
    newest = next(reversed(list(first)), "")
    return first.get(newest) == second.get(newest) and first == second
