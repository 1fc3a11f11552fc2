"""Recognizes the window frames whose bounds follow the calendar.

This must precede the rewrites, after which the length of a local day looks like any other column.
"""

from crescando.expressions.expression import Call, Expr
from crescando.expressions.interval import UNITS, parts_of
from crescando.query.logical import plan, walk


def classified(frame: plan.WindowFrame) -> plan.WindowFrame:
    """Return a frame with its `follows_calendar` and `has_signed_offsets`."""
    offsets = [parts_of(offset) for offset, _ in frame.bounds if offset is not None]
    if frame.unit != "RANGE" or not all(offsets) or not frame.has_valid_bounds:
        return frame
    follows_calendar = has_signed_offsets = False
    for unit, amount in (part for parts in offsets for part in parts):
        match amount:
            case Call(op="greatest" | "coalesce" as op, args=(length, _)) if _is_local_length(length):
                follows_calendar = True
                has_signed_offsets |= op == "coalesce"
            case _ if walk.fields([amount]):
                return frame  # Each row has an offset of its own.
            case _:
                follows_calendar |= UNITS[unit][0] == "add_months"
    return frame._replace(follows_calendar=follows_calendar, has_signed_offsets=has_signed_offsets)


def _is_local_length(term: Expr) -> bool:
    """Return whether this is the length of an interval in a time zone, as the translation writes it."""
    if isinstance(term, Call) and term.op == "neg":
        term = term.args[0]
    return isinstance(term, Call) and term.op == "shift_length"
