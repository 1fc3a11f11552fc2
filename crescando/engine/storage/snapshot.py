"""The copy-on-write snapshot of a table, which programs, generations and pins read while the table changes.

It shares the segments' arrays and, through a `DictionaryView` each, the string dictionaries.
"""

from collections.abc import Iterable
from functools import cached_property

from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.dictionary_view import DictionaryView
from crescando.engine.storage.locator import Locator
from crescando.engine.storage.segment import Segment
from crescando.engine.storage.table import ScanTable


class TableSnapshot:
    """The visible rows of a table. `with_locators`, it also shares their primary key indexes.

    Call its methods only while the live table is not in use. ``table`` is read-only, and valid until `close`.
    """

    def __init__(self, live: ScanTable, *, with_locators: bool = False) -> None:
        self.table, self._snapshots = live.snapshot()
        self._live_dictionaries: dict[int, Dictionary] = {**live.dictionaries}
        self.dictionaries: dict[int, DictionaryView] = {}
        """The frozen ones."""
        self._locators: list[tuple[Locator, Locator, Segment]] = []
        if with_locators:
            segments = (each for each in live.all_segments() if each.n_rows)
            for original, copy in zip(segments, self.table.all_segments(), strict=True):
                self._locators.append((original.locator(live.key_ids), copy.locator(live.key_ids), copy))
            self.share_locators()

    def share_locators(self) -> None:
        """Exchange key locators with the live table; otherwise every snapshot would have to build its own."""
        for original, copy, segment in self._locators:
            original.adopt(copy)
            if original.is_valid_for(segment):
                copy.adopt(original)

    def freeze(self, columns: Iterable[int]) -> None:
        """Make the dictionaries of some columns readable in any thread, with the strings added so far."""
        for column in columns:
            if column not in self.dictionaries:
                view = DictionaryView(self._live_dictionaries[column])
                self.dictionaries[column] = self.table.dictionaries[column] = view

    def close(self) -> None:
        """Release the arrays, so that writes no longer copy them."""
        self.share_locators()
        for view in self.dictionaries.values():
            view.close()
        for snapshot in self._snapshots:
            snapshot.close()
        self._snapshots, self._locators, self._live_dictionaries = [], [], {}

    def array_bytes(self) -> dict[int, int]:
        """Return the size of each retained array and dictionary, by its id."""
        kept = {id(dictionary): dictionary.n_bytes for dictionary in self._live_dictionaries.values()}
        return kept | self._segment_bytes if self._snapshots else kept

    @cached_property
    def _segment_bytes(self) -> dict[int, int]:
        return {key: n_bytes for each in self._snapshots for key, n_bytes in each.array_bytes().items()}
