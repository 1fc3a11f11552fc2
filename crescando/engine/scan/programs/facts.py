"""What the executions of a shape have learned about its data, and the ways to abandon a program."""

from collections import Counter

import msgspec

from crescando.compute.columns.sort_keys import KEY_MAX, KEY_MIN
from crescando.compute.statement.relations import NO_JOINS
from crescando.compute.statement.shape import Term


class ProgramDeclinedError(Exception):
    """This execution has met a row error or a limit, which the message names.

    A join fails with that message. A read of one table is repeated in a cycle, which also finds the row.
    """


class OverLimitError(ProgramDeclinedError):
    """This execution needs more than `Resources.read_bytes_max`."""


class MorePassesError(Exception):
    """The groups of this execution do not fit in memory, so it starts again with `n_passes`."""

    def __init__(self, n_passes: int) -> None:
        super().__init__(n_passes)
        self.n_passes = n_passes


class UnsupportedError(ProgramDeclinedError):
    """The shape is too large for a program."""

    def __init__(self) -> None:
        super().__init__(NO_JOINS)


class OutdatedError(Exception):
    """An assumption of the program does not hold. `Facts` has been corrected, so compile it again."""


class Facts(msgspec.Struct):
    """The exceptions to the assumptions that the compiler makes by default.

    Attributes
    ----------
    varying : set of int
        The parameters that are not folded into instructions, because executions differ in them.
    differing : set of int
        The parameters in which the members of a team have differed.
    bounds, scales : dict
        The range of a number, and the scale of a wide decimal.
    nullable : set of Term
        The memos and constants that have been NULL.
    failing : set of Term
        The memos and constants that have failed. They are evaluated only for the rows that need them.
    irregular, split : set of Term
        The summands that the kernel cannot add, and those whose sums may not fit one word.
    shares : dict
        By relation, the share of its rows that pass the conjuncts other than its tests, in a sample; for
        groups, in the latest execution.
    duplicated : set of int
        The joined relations whose keys repeat.
    large_memos : Counter
        How many large memos each expression has filled.
    skipped : set of tuple
        The origins of the columns of documents that get no memos, since a scan has needed few of them.
    dense : set of Term
        The expressions that get memos even so, since they are needed for most documents.
    is_refreshed : bool
        Whether its executions mostly reuse kept results, so that they look up few rows.
    has_slow_calls : bool
        Whether the evaluator has called Python for many values of one tile.
    has_many_candidates : bool
        Whether a scan with a limit has collected many rows, so that a `sort_bounds.SortBound` pays.
    has_better_later_rows : bool
        Whether the best of those rows came last, so that a backward scan would find a bound sooner.
    peak_bytes : int
        The memory of the latest execution that has reserved any.
    sparse : set of int
        The joined relations whose keys span too many values to address the sets of a team's members.
    """

    varying: set[int] = msgspec.field(default_factory=set)
    differing: set[int] = msgspec.field(default_factory=set)
    bounds: dict[Term, tuple[int, int]] = msgspec.field(default_factory=dict)
    scales: dict[Term, int] = msgspec.field(default_factory=dict)
    nullable: set[Term] = msgspec.field(default_factory=set)
    failing: set[Term] = msgspec.field(default_factory=set)
    irregular: set[Term] = msgspec.field(default_factory=set)
    split: set[Term] = msgspec.field(default_factory=set)
    shares: dict[int, float] = msgspec.field(default_factory=dict)
    duplicated: set[int] = msgspec.field(default_factory=set)
    large_memos: Counter[Term] = msgspec.field(default_factory=Counter)
    skipped: set[tuple[int, int]] = msgspec.field(default_factory=set)
    dense: set[Term] = msgspec.field(default_factory=set)
    is_refreshed: bool = False
    has_slow_calls: bool = False
    has_many_candidates: bool = False
    has_better_later_rows: bool = False
    peak_bytes: int = 0
    sparse: set[int] = msgspec.field(default_factory=set)


def with_room(low: int, high: int) -> tuple[int, int]:
    """Return round bounds that include an interval, and stay the same while a table grows a little."""
    step = 1 << max((high - low).bit_length() - 2, 2)
    return max(low // step * step, int(KEY_MIN)), min((high // step + 2) * step - 1, int(KEY_MAX))
