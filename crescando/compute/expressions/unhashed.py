"""`Unhashed`, a vector of computed strings that gets a dictionary only if its codes are needed.

The results of a function are mostly distinct, as in ``lower(url)``, and hashing them costs more than most
functions do. The next function reads them as a *list*, which may have a string twice. Any other reader uses
`data` and `dictionary`, and so hashes the list once.
"""

from typing import Any, NoReturn

from numpy.typing import NDArray

from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.sort_keys import Mask
from crescando.compute.columns.string_heap import StringArray
from crescando.compute.expressions.values import Errors, Value, interned
from crescando.errors import InvariantError
from crescando.schema import DataType


class StringList(Dictionary):
    """Strings that can be read by their indexes, but neither searched nor ranked."""

    __slots__ = ("_hashed",)

    def __init__(self, strings: StringArray) -> None:
        super().__init__(binary=strings.binary)
        self.init_distinct(strings)
        self.lineage.is_transient = True
        self._hashed: tuple[Dictionary, NDArray[Any]] | None = None

    def hashed(self, kind: DataType) -> tuple[Dictionary, NDArray[Any]]:
        """Return a dictionary of the strings and the code of each, which are the same in every call."""
        if self._hashed is None:
            self._hashed = interned(self.strings, kind)
            self._hashed[0].lineage.is_transient = True
        return self._hashed

    def update_table(self) -> NoReturn:
        raise InvariantError("a list of computed strings cannot be searched")

    def _order_of(self, codes: NDArray[Any]) -> NoReturn:
        raise InvariantError("a list of computed strings cannot be sorted")


class Unhashed(Value):
    """The strings at some indexes of a list. `data` and `dictionary` are computed on first use."""

    __slots__ = ("_index", "_strings")

    def __init__(self, listed: Value) -> None:
        assert isinstance(listed.dictionary, StringList)
        self.type, self.valid, self.error = listed.type, listed.valid, listed.error
        self._strings, self._index = listed.dictionary, listed.data

    def __getattr__(self, name: str) -> Any:
        if name not in ("data", "dictionary"):
            raise AttributeError(name)
        self.dictionary, codes = self._strings.hashed(self.type)
        self.data = codes[self._index]
        return getattr(self, name)

    @property
    def size(self) -> int:
        return len(self._index)

    def listed(self) -> Value:
        return Value(self.type, self._index, self.valid, self.error, self._strings)

    def masked(self, valid: Mask | None, error: Errors | None) -> Value:
        return Unhashed(self.listed().masked(valid, error))

    def take(self, rows: NDArray[Any]) -> Value:
        return Unhashed(self.listed().take(rows))

    def slice(self, start: int, stop: int) -> Value:
        return Unhashed(self.listed().slice(start, stop))

    def broadcast(self, n: int) -> Value:
        return Unhashed(self.listed().broadcast(n))

    def known(self) -> Mask:
        return self.listed().known()


def unlisted(value: Value) -> Value:
    """Undo `Value.listed`, so that equal codes mean equal strings again."""
    is_listed = type(value) is Value and isinstance(value.dictionary, StringList)
    return Unhashed(value) if is_listed else value
