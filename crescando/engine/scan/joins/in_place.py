"""Join a table *in place*: find each row's partner in a kept index, and only then filter and read it."""

from __future__ import annotations

from crescando.engine.join_plan import columns_in
from crescando.engine.scan.joins.kept import KEY_FACTOR, KeptIndex
from crescando.engine.scan.joins.sources import TableSource
from crescando.engine.scan.joins.steps import Condition, Step, probes_of
from crescando.engine.scan.pipeline.places import PlacedRows
from crescando.engine.scan.pipeline.program import TRUE, constant
from crescando.engine.scan.pipeline.stages import Pipeline
from crescando.engine.statement.relations import Grouped, Join, split_id
from crescando.engine.statement.shape import ColumnRef


def key_columns(join: Join) -> tuple[int, ...]:
    """Return the columns of a table that must be unique for a join in place; none if it cannot be one.

    The caller takes over the further joins and conditions of an inner-joined table.
    """
    relation = join.relation
    if isinstance(relation.source, Grouped) or join.kind == "not in":
        return ()
    if join.kind != "inner" and (relation.joins or relation.conditions):
        return ()
    if join.kind in ("left", "anti") and (relation.where is not None or join.condition is not None):
        return ()
    columns = []
    for probe, key in zip(join.probes, join.keys, strict=True):
        if not isinstance(key, ColumnRef) or probe.type.scale != key.type.scale:
            return ()
        number, column = split_id(key.column)
        if number != relation.number:
            return ()
        columns.append(column)
    return tuple(columns)


class LookupInPlace(Step):
    """Joins rows to those of `source`, which `index` covers."""

    def __init__(self, join: Join, source: TableSource, index: KeptIndex) -> None:
        self._join, self._source, self._index = join, source, index
        table, first_id = source.zone_map.table, source.columns.first_id
        segments = index.numbered([each for each in table.all_segments() if each.n_rows])
        self._part = PlacedRows(source.unfiltered, segments, is_outer=join.kind == "left")
        self._compared = [] if index.is_exact else [first_id + each for each in index.columns]
        self.is_possible = all(map(self._part.lanes, self._compared))
        own = {first_id + each for each in table.types}
        self.needs = columns_in([*join.probes, join.condition]) - own
        self.adds = own if join.adds_columns else ()

    def emit(self, pipeline: Pipeline) -> None:
        join, part, table = self._join, self._part, self._source.zone_map.table
        part.columns = self._source.unfiltered
        probes = probes_of(pipeline, join.probes, [table.dictionaries.get(x) for x in self._index.columns])
        program, key, matches = pipeline.program, constant(0), TRUE
        for numbers, valid in probes:
            key, matches = program.add(key.times(KEY_FACTOR), numbers), program.both(matches, valid)
        places = self._index.entries.emit(program, key)
        matches = program.both(matches, program.gather(program.lanes(part.live()), places))
        for column, (numbers, _) in zip(self._compared, probes, strict=False):
            stored = program.gather(program.lanes(part.lanes(column)), places)
            matches = program.both(matches, program.within(program.add(stored.times(-1), numbers), 0, 0))
            if part.is_nullable(column):
                matches = program.both(
                    matches, program.gather(program.lanes(part.validities(column)), places)
                )
        if join.kind == "anti":
            pipeline.keep(~matches)
        elif join.kind == "left":
            pipeline.join(part, lambda: program.either(places, ~matches))
        else:
            pipeline.keep(matches, 1.0)
            pipeline.join(part, lambda: places)
        if self._source.filter is not None:
            self._source.filter.emit(pipeline, self.share)
            pipeline.narrow(part, self._source.filtered)
        if join.condition is not None:
            Condition(join.condition, pipeline.queries).emit(pipeline)
