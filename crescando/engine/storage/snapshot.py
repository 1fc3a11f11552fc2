"""A copy-on-write snapshot of a table, which deferred reads scan while the live table changes."""

from __future__ import annotations

from crescando.engine.columns.dictionary import Pool
from crescando.engine.columns.dictionary_view import PoolView
from crescando.engine.storage.table import Table


class TableSnapshot:
    """The visible rows of a table, with its key locators.

    Call its methods only while the live table is not in use. ``table`` is read-only, and valid from
    `freeze_dictionaries` until `close`.
    """

    def __init__(self, live: Table) -> None:
        self.table, self._stills = live.still()
        self._pools: dict[int, Pool] = dict(live.pools)
        self._views: dict[int, PoolView] = {}
        segments = (each for each in live.all_segments() if each.n_rows)
        self._locators = [
            (theirs.locator(live.key_ids), ours.locator(live.key_ids))
            for theirs, ours in zip(segments, self.table.all_segments(), strict=True)
        ]
        for theirs, ours in self._locators:
            ours.adopt(theirs)

    def freeze_dictionaries(self) -> None:
        """Freeze the dictionaries in their current state, including strings added since the snapshot."""
        for column, pool in self._pools.items():
            view = self._views.get(column)
            if view is None or len(view) != len(pool):
                if view is not None:
                    view.close()
                self.table.pools[column] = self._views[column] = PoolView(pool)

    def close(self) -> None:
        """Release the arrays, so that writes no longer copy them."""
        # Hand back any locators built here; otherwise every snapshot would have to build them again.
        for theirs, ours in self._locators:
            theirs.adopt(ours)
        for view in self._views.values():
            view.close()
        for still in self._stills:
            still.close()
        self._stills, self._locators, self._pools, self._views = [], [], {}, {}

    def array_bytes(self) -> dict[int, int]:
        """Return the size of each retained array and dictionary, by its id."""
        kept = {id(pool): pool.n_bytes for pool in self._pools.values()}
        for still in self._stills:
            kept |= still.array_bytes()
        return kept
