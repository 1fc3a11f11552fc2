"""A copy-on-write snapshot of a table, which deferred reads scan while the live table changes.

`scan.generations` creates it for long reads; see `base.DeferredScan`. It shares the segments' arrays, their
*locators* (primary key indexes) and, through a `DictionaryView` each, the string dictionaries.
"""

from __future__ import annotations

from functools import cached_property

from crescando.engine.columns.dictionary import Dictionary
from crescando.engine.columns.dictionary_view import DictionaryView
from crescando.engine.storage.table import ScanTable


class TableSnapshot:
    """The visible rows of a table, with its key locators.

    Call its methods only while the live table is not in use. ``table`` is read-only, and valid from
    `freeze_dictionaries` until `close`.
    """

    def __init__(self, live: ScanTable) -> None:
        self.table, self._snapshots = live.snapshot()
        self._dictionaries: dict[int, Dictionary] = dict(live.dictionaries)
        self._views: dict[int, DictionaryView] = {}
        segments = (each for each in live.all_segments() if each.n_rows)
        self._locators = [
            (original.locator(live.key_ids), copy.locator(live.key_ids), copy)
            for original, copy in zip(segments, self.table.all_segments(), strict=True)
        ]
        self.share_locators()

    def share_locators(self) -> None:
        """Exchange key locators with the live table; otherwise every snapshot would have to build its own."""
        for original, copy, segment in self._locators:
            original.adopt(copy)
            if original.is_valid_for(segment):
                copy.adopt(original)

    def freeze_dictionaries(self) -> None:
        """Freeze the dictionaries in their current state, including strings added since the snapshot."""
        for column, dictionary in self._dictionaries.items():
            view = self._views.get(column)
            if view is None or len(view) != len(dictionary):
                if view is not None:
                    view.close()
                self.table.dictionaries[column] = self._views[column] = DictionaryView(dictionary)

    def close(self) -> None:
        """Release the arrays, so that writes no longer copy them."""
        self.share_locators()
        for view in self._views.values():
            view.close()
        for snapshot in self._snapshots:
            snapshot.close()
        self._snapshots, self._locators, self._dictionaries, self._views = [], [], {}, {}

    def array_bytes(self) -> dict[int, int]:
        """Return the size of each retained array and dictionary, by its id."""
        kept = {id(dictionary): dictionary.n_bytes for dictionary in self._dictionaries.values()}
        return kept | self._segment_bytes if self._snapshots else kept

    @cached_property
    def _segment_bytes(self) -> dict[int, int]:
        return {key: n_bytes for each in self._snapshots for key, n_bytes in each.array_bytes().items()}
