"""The optional interface of an engine that prepares large writes on *branches*; see `scan.branches`."""

from typing import Any, NamedTuple, Protocol, TypeGuard

import msgspec

from crescando.compute.statement.shape import Shape
from crescando.engine.memory import Reservation
from crescando.schema import DataType
from crescando.types import Scope

LARGE_ROWS = 1 << 16
"""A write is prepared if it is expected to match this many rows in one storage process."""

SAMPLE_ROWS = 2_048
"""An estimate tests about this many rows of a table."""


class Statement(NamedTuple):
    """An operation that has no log position yet."""

    shape: Shape
    parameters: tuple[Any, ...]


class SampledColumn(NamedTuple):
    """Values in their stored representation; None is NULL."""

    type: DataType
    values: list[Any]


class RowSample(msgspec.Struct, frozen=True, array_like=True):
    """Some columns, by id, of `n_rows` rows. Each stands for `weight` rows of the table."""

    n_rows: int
    weight: float
    columns: dict[int, SampledColumn]


class LongTable(msgspec.Struct, frozen=True, array_like=True):
    """A table with at least `LARGE_ROWS`. `peaks` has the share of each column's most common value, by id."""

    table: int
    n_rows: int
    peaks: dict[int, float]
    sample: RowSample | None = None
    """The columns that recent small writes have tested."""


class Branch(Protocol):
    """The effects of one write, computed in advance. Executing the write uses and closes it.

    Attributes
    ----------
    string_bytes, step_bytes : int
        The size of the strings that it has added to the table, in all and in its last step.
    """

    is_open: bool
    string_bytes: int
    step_bytes: int

    @property
    def copies_columns(self) -> bool:
        """Whether the write would need `n_bytes` without it too, since another table shares the columns."""
        ...

    @property
    def n_bytes(self) -> int:
        """The memory that it needs besides those strings."""
        ...

    @property
    def share_done(self) -> float:
        """Its progress, from 0 to 1."""
        ...

    def step(self) -> bool:
        """Do a few milliseconds of work; return whether little is left. After an error, only close it."""
        ...

    def pace(self, factor: float) -> None:
        """Limit the next step to this multiple of the last, since the cost of an expression is unknown."""
        ...

    def measure_only(self) -> None:
        """Free `n_bytes`, and continue only to find `string_bytes`."""
        ...

    def close(self) -> None:
        """Discard it, unless it is closed."""
        ...


class Branches(Protocol):
    """The branches of one engine. Use them only between its batches."""

    def estimate(self, write: Statement) -> int:
        """Estimate the rows that a write matches. If they are few, `long_tables` gains a sample for it."""
        ...

    def open(self, write: Statement, check: Statement | None) -> Branch | None:
        """Begin to prepare an update or delete and the check of its commit; None if it is invalid."""
        ...

    def digest(self, check: Statement, scope: Scope) -> int | None:
        """Return the current result of a commit's check, or None if it must be executed."""
        ...


class PreparingEngine(Protocol):
    """An engine with branches. `branches` is None until `use_branches` has been called."""

    @property
    def branches(self) -> Branches | None: ...

    def use_branches(self) -> Branches: ...

    def reservation(self) -> Reservation:
        """Return an empty reservation of its process's free memory."""
        ...

    @property
    def is_survey_due(self) -> bool:
        """Whether a sample in `long_tables` is new or outdated. This is cheap."""
        ...

    def long_tables(self) -> tuple[LongTable, ...]:
        """Describe the tables on which a write can be large."""
        ...

    def reclaim(self, *, is_last_resort: bool = False) -> None:
        """See `ReclaimingEngine`. The last resort before a refusal also frees strings at the cost of pins."""
        ...


def can_prepare(engine: object) -> TypeGuard[PreparingEngine]:
    """Return whether an engine has branches."""
    return getattr(engine, "has_branches", False) is True
