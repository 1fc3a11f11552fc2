"""Writes that change all their rows or none, and the engines that can decide them.

An engine that holds all rows of a single write decides it while executing it; such an `Operation` has the
step `ATOMIC`. A failed one reports its rejected rows, and no affected ones. Any other atomic write is first
tried, so that its storage process can learn or vote whether to execute it; see `roles.storage.speculation`.
"""

from collections.abc import Container, Iterable, Sequence
from typing import TYPE_CHECKING, NamedTuple, Protocol, TypeGuard

from msgspec.structs import replace

from crescando.common.lazy import lazy_import
from crescando.compute.statement.operations import Entry
from crescando.compute.statement.shape import ATOMIC, Apply, Operation, Shape
from crescando.engine.base import Results
from crescando.engine.write_results import Remark
from crescando.types import KeyRange

if TYPE_CHECKING:
    from crescando.engine import validate
else:
    lazy_import(globals(), "crescando.engine", "validate")

CHECKING_OPERATOR = "domain_accepts"
"""Fails on a row if its second argument is false, and so carries CHECK constraints in an assignment."""


class Trial(NamedTuple):
    """What some writes would do, up to the log position `upto`.

    `rejections` has the remarks of each position that rejects rows. Their `write` is the step within that
    position, and their `arc` an index into `ranges`.
    """

    upto: int
    ranges: tuple[KeyRange, ...]
    rejections: dict[int, list[Remark]]


class SpeculatingEngine(Protocol):
    """An engine that executes `ATOMIC` operations, and can try writes."""

    def try_writes(self, writes: Sequence[Operation], uncertain: Container[int]) -> Trial:
        """Execute writes in order on copies of their rows; each sees what the earlier ones have not rejected.

        The trial ends before the first write whose effect can depend on one at an `uncertain` position. It
        may end earlier, but includes all writes at the first position.
        """
        ...


def can_speculate(engine: object) -> TypeGuard[SpeculatingEngine]:
    """Return whether an engine is a `SpeculatingEngine`."""
    return getattr(engine, "decides_writes", False) is True


def rejections_of(results: Iterable[Results]) -> dict[int, list[Remark]]:
    """Return `Trial.rejections` for the results of some writes."""
    found: dict[int, list[Remark]] = {}
    for written in (each for result in results for each in result.written):
        for remark in written.remarks:
            if remark.rejected:
                own = replace(remark, write=written.step.item(remark.write), returned=())
                found.setdefault(written.position.item(remark.write), []).append(own)
    return found


def as_executed[E: Entry](entries: Sequence[E], results: Iterable[Results]) -> Sequence[E]:
    """Return executed entries for a replay: atomic writes become ordinary ones, or vanish if they failed."""
    atomic = {each.position for each in entries if isinstance(each, Operation) and each.step == ATOMIC}
    if not atomic:
        return entries
    failed, kept = rejections_of(results), list[E]()
    for each in entries:
        if not isinstance(each, Operation) or each.position not in atomic:
            kept.append(each)
        elif each.position not in failed:
            kept.append(replace(each, step=-1))
    return kept


def checked_columns(shape: Shape) -> list[int]:
    """Return the ids of the columns in `Rejection.row`: all that an update reads, if it carries checks."""
    match shape.assignments[0].term if shape.assignments else None:
        case Apply(op="case", args=(Apply(op=operator), *_)) if operator == CHECKING_OPERATOR:
            terms = [each.term for each in shape.assignments]
            return sorted(set[int]().union(*map(validate.columns_of, [*terms, *filter(None, [shape.where])])))
        case _:
            return []
