"""Groups of operations with the same shape, and the rows that each operation's scope covers.

An operation has two numbers in a cycle: its *batch index*, which follows log order, and its *local index*
within its group. `ShapeGroup.order` maps the second to the first, and is ascending.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import TYPE_CHECKING

import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.sort_keys import I64, Mask, sorted_distinct
from crescando.compute.expressions.constants import Constants
from crescando.compute.statement.operations import OperationArrays
from crescando.compute.statement.owned_ranges import NONE, PART, WHOLE, coverage
from crescando.engine.plan import ShapePlan
from crescando.engine.scan.match.pruning import write_scopes
from crescando.engine.storage.segment import Block
from crescando.engine.storage.table import ScanTable
from crescando.types import FULL_RING, KeyRange, Scope

if TYPE_CHECKING:
    from crescando.engine.scan.lookups.search import Lookup

U64 = NDArray[np.uint64]


@dataclass(slots=True)
class Coverage:
    """The scopes of a batch's operations, compared with the engine's key ranges once per distinct scope.

    Attributes
    ----------
    scope : ndarray of int64, shape (n_operations,)
        By batch index, an index into `scopes`.
    overlap : ndarray of uint8, shape (n_scopes, n_ranges)
        Whether a scope covers a key range not at all (0), wholly (1) or in part (2).
    is_partial : list of bool
        By key range, whether some scope covers it only in part, so that ring positions must be tested.
    """

    scope: I64
    scopes: tuple[Scope, ...]
    overlap: NDArray[np.uint8]
    _is_in_all_scopes: list[bool] = field(init=False)
    is_partial: list[bool] = field(init=False)
    _skipped: dict[int, Mask] = field(init=False, default_factory=dict)

    def __post_init__(self) -> None:
        # Precomputed, since every block needs them.
        self._is_in_all_scopes = (self.overlap != NONE).all(axis=0).tolist()
        self.is_partial = (self.overlap == PART).any(axis=0).tolist()

    def skipped(self, range_index: int) -> Mask | None:
        """Return which operations have none of a key range in scope, or None if there are none."""
        if self._is_in_all_scopes[range_index]:
            return None
        skipped = self._skipped.get(range_index)
        if skipped is None:
            skipped = self._skipped[range_index] = self.overlap[self.scope, range_index] == NONE
        return skipped

    def inside(self, operations: I64, range_index: int, block: Block, rows: I64) -> Mask | None:
        """Like `visible` for rows of one block; no operation may be `skipped` for its key range."""
        if not self.is_partial[range_index]:
            return None
        return self.visible(operations, range_index, block.positions(rows))

    def visible(self, operations: I64, range_indexes: I64 | int, positions: U64) -> Mask | None:
        """Return which pairs of an operation and a row's ring position are in scope, or None if all are."""
        if (self.overlap[:, range_indexes] == WHOLE).all():
            return None
        covered = self.overlap[self.scope[operations], range_indexes]
        if (covered == WHOLE).all():
            return None
        in_scope: Mask = covered == WHOLE
        partial = (covered == PART).nonzero()[0]
        numbers = self.scope[operations[partial]]
        for number in sorted_distinct(numbers).tolist():
            pairs = partial[numbers == number]
            at = positions[pairs]
            for low, high in self.scopes[number]:
                in_scope[pairs] |= (at >= np.uint64(low)) & (at <= np.uint64(high))
        return in_scope


@dataclass(slots=True)
class ShapeGroup:
    """The operations of a batch that have one shape, with their plan and parameter values.

    `read.families` also merges reads of several shapes with the same output into one group. That group has
    the first shape's plan and no constants, and is used only to collect results.
    """

    plan: ShapePlan
    members: OperationArrays
    constants: Constants
    lookup: Lookup | None = None
    """Set if indexes may find its rows."""
    every: I64 = field(init=False)

    def __post_init__(self) -> None:
        self.every = np.arange(len(self.members))

    @property
    def order(self) -> I64:
        """The batch index of each member, ascending."""
        return self.members.order

    def keep(self, kept: Mask) -> ShapeGroup:
        """Return a group of some members."""
        members = self.members.keep(kept)
        return ShapeGroup(self.plan, members, Constants(members.parameters), self.lookup)


def index_groups(groups: Sequence[ShapeGroup], n_operations: int) -> tuple[I64, I64]:
    """Return the group and the local index for each batch index; both are 0 for an operation in no group."""
    group_of = np.zeros(n_operations, np.int64)
    if groups and len(groups[0].every) == n_operations:
        return group_of, groups[0].every
    local_of = np.zeros(n_operations, np.int64)
    for index, group in enumerate(groups):
        order = group.order
        group_of[order], local_of[order] = index, group.every
    return group_of, local_of


def coverage_of(
    groups: Sequence[ShapeGroup],
    n_operations: int,
    ranges: tuple[KeyRange, ...],
    table: ScanTable | None = None,
) -> Coverage | None:
    """Return the coverage of a batch, or None if every operation tests every row.

    Writes have a scope only if the `table` is given; see `pruning`.
    """
    numbers: dict[Scope, int] = {(FULL_RING,): 0}
    numbered: list[tuple[I64, I64 | list[int] | int]] = []
    for group in groups:
        members = group.members
        if group.plan.is_read:
            own = [numbers.setdefault(scope, len(numbers)) for scope in members.scopes]
            numbered.append((members.order, own[0] if len(own) == 1 else np.array(own)[members.scope]))
        elif table is not None and (scopes := write_scopes(table, group.plan, group.constants)):
            numbered.append((members.order, [numbers.setdefault(scope, len(numbers)) for scope in scopes]))
    overlaps = b"".join([_overlaps(scope, ranges) for scope in numbers])
    if overlaps.count(WHOLE) == len(overlaps):
        return None
    scope = np.zeros(n_operations, np.int64)
    for operations, scope_numbers in numbered:
        scope[operations] = scope_numbers
    return Coverage(scope, tuple(numbers), np.frombuffer(overlaps, np.uint8).reshape(len(numbers), -1))


@lru_cache(maxsize=256)
def _overlaps(scope: Scope, ranges: tuple[KeyRange, ...]) -> bytes:
    return bytes(coverage(scope, key_range) for key_range in ranges)
