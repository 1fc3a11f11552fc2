"""Answer ``count(*)``, ``min`` and ``max`` of a whole table from its row counts and zone bounds."""

from typing import TYPE_CHECKING

import numpy as np

from crescando.compute.columns.sort_keys import I64, KEY_MAX, key_floats
from crescando.compute.columns.system_columns import descriptor_indexes
from crescando.compute.expressions.aggregate import accumulator_of, count_states
from crescando.compute.expressions.states import States
from crescando.compute.kernels.comparing import float_keys
from crescando.compute.kernels.program_columns import Layout
from crescando.compute.kernels.program_format import ROW_BITS
from crescando.compute.statement.shape import Aggregate, ColumnRef, Shape
from crescando.engine.scan.programs.assembler import FALSE, TRUE
from crescando.engine.scan.programs.binding import Binding
from crescando.engine.scan.programs.parts import plain_operand
from crescando.engine.scan.programs.states import TableState
from crescando.engine.storage import zones

if TYPE_CHECKING:
    from crescando.engine.scan.programs.pages import Page


def needs_only_zones(shape: Shape) -> bool:
    """Return whether `zone_totals` can answer a read of one table."""
    is_whole = shape.where is None and not shape.group_by
    return is_whole and bool(shape.aggregates) and all(map(_follows_from_zones, shape.aggregates))


def _follows_from_zones(aggregate: Aggregate) -> bool:
    term = aggregate.term
    if term is None:
        return True
    is_number = isinstance(term, ColumnRef) and term.column >= 0 and not term.type.is_textual
    return is_number and aggregate.function in ("min", "max")


def zone_totals(shape: Shape, binding: Binding) -> list[Page]:
    """Return the result of a read of all key ranges."""
    from crescando.engine.scan.programs.pages import group_pages

    state = binding.states[shape.table]
    return group_pages(binding.request, 1, [], [_total(each, state, binding) for each in shape.aggregates])


def _total(aggregate: Aggregate, state: TableState, binding: Binding) -> States:
    term = aggregate.term
    if not isinstance(term, ColumnRef):
        return count_states(np.array([state.n_rows - sum([x.n_dead for x in state.segments])], np.int64))
    accumulator, key = (
        accumulator_of(aggregate),
        _extreme(state, term, is_greatest=aggregate.function == "max"),
    )
    if key is not None:
        keys = np.array([key], np.int64)
        numbers = key_floats(keys).view(np.int64) if term.type.is_float else keys
        value = plain_operand(FALSE, TRUE, term.type).value(binding, numbers, None)
        accumulator.set_entries(np.zeros(1, np.int64), value)
    return accumulator.states()


def _extreme(state: TableState, column: ColumnRef, *, is_greatest: bool) -> int | None:
    """Return the least or the greatest key of the live rows, or None if all are NULL."""
    flip, best = -is_greatest, None
    for number, segment in enumerate(state.segments):
        ends = segment.ends(column.column)
        filled = (ends[:, 0] <= ends[:, 1]).nonzero()[0]
        bounds = ends[filled, int(is_greatest)] ^ flip
        for index in np.argsort(bounds).tolist() if segment.n_dead else _least(bounds):
            if best is not None and bounds[index] >= best:
                break
            # The bounds of a zone include its deleted rows.
            keys = (
                _live_keys(state, column, number, filled[index]) ^ flip if segment.n_dead else bounds[[index]]
            )
            if len(keys):
                best = min(int(keys.min()), KEY_MAX if best is None else best)
    return None if best is None else best ^ flip


def _least(numbers: I64) -> list[int]:
    return [int(numbers.argmin())] if len(numbers) else []


def _live_keys(state: TableState, column: ColumnRef, segment: int, zone: int) -> I64:
    layout, index = Layout(state.layout), descriptor_indexes(state.table.types)[column.column]
    rows = np.arange(zone * zones.ZONE_ROWS, min((zone + 1) * zones.ZONE_ROWS, layout.n_rows(segment)))
    places = (segment << ROW_BITS) + rows
    places = places[(layout.liveness(places) != 0) & (layout.validity(index, places) != 0)]
    numbers = layout.values(index, places)
    return float_keys(numbers.view(np.float64)) if column.type.is_float else numbers
