"""What the executions of a shape have learned about its data, and the two ways to abandon a program."""

from __future__ import annotations

from dataclasses import dataclass, field

from crescando.engine.columns.sort_keys import KEY_MAX, KEY_MIN
from crescando.engine.statement.shape import Term


class DeclinedError(Exception):
    """This execution must run in a cycle."""


class UnsupportedError(DeclinedError):
    """No execution of this shape has a program."""


class OutdatedError(Exception):
    """An assumption of the program does not hold. `Facts` has been corrected, so compile it again."""


@dataclass(slots=True)
class Facts:
    """The exceptions to the assumptions that the compiler makes by default.

    Attributes
    ----------
    varying : set of int
        The parameters that are not folded into instructions, because executions differ in them.
    bounds, scales : dict
        The range of a number, and the scale of a wide decimal.
    nullable : set of Term
        The memos that have returned NULL.
    unmemoized : set of Term
        The expressions whose memo has failed, perhaps on a row whose result is not needed.
    irregular : set of Term
        The summands that the kernel cannot add.
    duplicated, unindexed, inexact : set of int
        The joined relations whose keys repeat, those without a kept index, and those whose index may lead to
        a row with another key.
    """

    varying: set[int] = field(default_factory=set)
    bounds: dict[Term, tuple[int, int]] = field(default_factory=dict)
    scales: dict[Term, int] = field(default_factory=dict)
    nullable: set[Term] = field(default_factory=set)
    unmemoized: set[Term] = field(default_factory=set)
    irregular: set[Term] = field(default_factory=set)
    duplicated: set[int] = field(default_factory=set)
    unindexed: set[int] = field(default_factory=set)
    inexact: set[int] = field(default_factory=set)


def with_room(low: int, high: int) -> tuple[int, int]:
    """Return round bounds that include an interval, and stay the same while a table grows a little."""
    step = 1 << max((high - low).bit_length() - 2, 2)
    return max(low // step * step, int(KEY_MIN)), min((high // step + 2) * step - 1, int(KEY_MAX))
