"""Holds a result as the pages in which it has arrived, so that a conversion copies each value only once."""

from collections.abc import Sequence

from crescando.compute.statement.shape import Column
from crescando.expressions.values.columns import concatenate
from crescando.roles.protocol.narrowing import widened
from crescando.roles.protocol.result_block import ResultBlock, ResultPage
from crescando.schema import DataType

Page = tuple[Column, ...]
"""Columns of equal length, whose arrays may be narrower than their types; see `roles.protocol.narrowing`."""


class PagedBlock(ResultBlock):
    """One or more pages. They are joined and widened only if the columns of all rows are requested."""

    __slots__ = ("_is_joined", "_n_rows", "pages")

    def __init__(self, names: tuple[str, ...], pages: Sequence[Page]) -> None:
        self.names, self.pages, self._is_joined = names, pages, False
        self._n_rows = sum([len(each[0]) for each in pages])
        self._converted, self._dictionaries = {}, []

    @staticmethod
    def whole(names: tuple[str, ...], pages: Sequence[Page]) -> ResultPage:
        """Return all rows of a new block."""
        block = PagedBlock(names, pages)
        return ResultPage((), block, 0, len(block))

    @property
    def columns(self) -> Page:  # type: ignore[override]
        """All rows as columns, which then replace the pages."""
        if not self._is_joined:
            self.pages = [tuple(widened(concatenate(each)) for each in zip(*self.pages, strict=True))]
            self._is_joined = True
        return self.pages[0]

    def __len__(self) -> int:
        return self._n_rows

    def types(self) -> tuple[DataType, ...]:
        """See `ResultBlock.types`."""
        return tuple([each.type for each in self.pages[0]])
