"""Confine the scan of a table to the zones in which `lookups` find rows. Its tests apply as before."""

from collections.abc import Callable

import numpy as np

from crescando.compute.columns.sort_keys import I64
from crescando.compute.kernels import program_format as ops
from crescando.compute.kernels.rows import ROW_BITS
from crescando.engine.plan import ShapePlan
from crescando.engine.scan.lookups.conditions import Conditions
from crescando.engine.scan.lookups.search import ALL_ROWS, LISTED_MAX, Lookup, segments_in
from crescando.engine.scan.programs.binding import WHOLE_SCOPE, Binding
from crescando.engine.storage.row_access import ROW_MASK, Values
from crescando.schema import TableSchema

MATCHES_MIN, MATCHES_MAX = 1 << 8, 1 << 10
"""A lookup may find about one row for each zone, within these limits. More would leave few zones to skip."""


class Narrowing:
    """The lookups of the table with the state `key`: by its filter, and by the keys of its joins."""

    def __init__(self, key: int, schema: TableSchema, plan: ShapePlan | None, *, is_ordered: bool) -> None:
        self._key, self._schema, self._conjuncts = key, schema, plan.conjuncts if plan else ()
        conditions = Conditions(schema, self._conjuncts)
        # The first rows are known only if the search decides the whole predicate.
        if plan is not None and is_ordered and not conditions.rest:
            conditions = Conditions.of(plan, is_ordered=True)
        self._own = Lookup(conditions) if conditions.leads else None
        self._joined: dict[int, Lookup] = {}

    def zones(self, binding: Binding, joins: list[tuple[int, Callable[[Binding], I64]]]) -> I64 | None:
        """Return the bitmap of `CHOSEN`, or None for all zones. Rows need a key of each of the `joins`."""
        if (
            self._own is not None
            and (chosen := self._found(self._own, binding, binding.parameters)) is not None
        ):
            return chosen
        for column, keys_of in joins:
            if len(keys := keys_of(binding)) <= LISTED_MAX:
                if column not in self._joined:
                    self._joined[column] = Lookup(Conditions(self._schema, self._conjuncts, keys=column))
                parameters = *binding.parameters, keys.tolist()
                if (chosen := self._found(self._joined[column], binding, parameters)) is not None:
                    return chosen
        return None

    def _found(self, lookup: Lookup, binding: Binding, parameters: Values) -> I64 | None:
        state, scope, limit = binding.states[self._key], binding.request.scope, lookup.conditions.limit
        is_whole = limit is None or scope == WHOLE_SCOPE
        if (segments := state.segments if is_whole else segments_in(state.table, scope)) is None:
            return None
        n_rows_max = min(max(state.n_rows // ops.ZONE_ROWS, MATCHES_MIN), MATCHES_MAX)
        n_wanted = ALL_ROWS if limit is None else parameters[limit]
        if (
            found := lookup.find(state.table, segments, (parameters,), n_rows_max, n_wanted=n_wanted)
        ) is None:
            return None
        numbers = range(len(segments)) if is_whole else [*map(state.segments.index, segments)]
        bitmap = bytearray(len(state.segments) * ops.SEGMENT_ZONES // 8)
        for place in found.places:
            zone = numbers[place >> ROW_BITS] * ops.SEGMENT_ZONES + (place & ROW_MASK) // ops.ZONE_ROWS
            bitmap[zone >> 3] |= 1 << (zone & 7)
        return np.frombuffer(bitmap, np.int64)
