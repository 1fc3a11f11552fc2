"""The two ways in which a scan finds the partners of its rows.

A table with a unique key can be joined *in place*, through an index that the engine keeps. Any relation can
be scanned first, and then looked up among the groups of that scan.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import numpy as np

from crescando.engine.columns.sort_keys import I64, KEY_MAX
from crescando.engine.expressions.distinct import stable_order
from crescando.engine.kernels import programs as ops
from crescando.engine.scan.joins.entries import HashedEntries
from crescando.engine.scan.joins.execution import KEPT_SHARE
from crescando.engine.scan.joins.kept import KEY_FACTOR, KeptIndex
from crescando.engine.scan.programs.assembler import FALSE, TRUE, Assembler, Linear
from crescando.engine.scan.programs.binding import Binding, Slots
from crescando.engine.scan.programs.facts import DeclinedError, Facts, OutdatedError, UnsupportedError
from crescando.engine.scan.programs.operands import Translator
from crescando.engine.scan.programs.parts import Form, Operand, Part, StoredTable, array_slots
from crescando.engine.scan.programs.scans import Scan, Steps
from crescando.engine.statement.relations import Join
from crescando.engine.statement.shape import Term


def _join_key(translator: Translator, term: Term) -> Operand:
    operand = translator.operand(term)
    if operand.form is not Form.UNITS and (operand.strings is None or operand.origin is None):
        raise UnsupportedError
    if operand.form is Form.UNITS and operand.type.is_wide_decimal:
        raise UnsupportedError
    return operand


def _probes(translator: Translator, join: Join, keys: Sequence[Operand]) -> tuple[list[Linear], Linear]:
    """Return the probes of a join in the units or codes of its keys, and the rows on which none is NULL."""
    assembler, numbers, valid = translator.assembler, [], TRUE
    for term, key in zip(join.probes, keys, strict=True):
        probe = _join_key(translator, term)
        if (probe.form, probe.scale) != (key.form, key.scale):
            raise UnsupportedError
        valid = assembler.both(valid, probe.valid)
        if probe.form is Form.CODE and probe.origin != key.origin:
            codes = array_slots(partial(_translation, probe, key))
            numbers.append(assembler.emit(ops.ELEMENT, probe.numbers, x=codes, y=1))
        else:
            numbers.append(probe.numbers)
    return numbers, valid


def _translation(probe: Operand, key: Operand, binding: Binding) -> I64:
    assert probe.strings is not None
    assert key.strings is not None
    translations = binding.resources.indexes.translations
    return np.ascontiguousarray(translations.codes(probe.strings(binding), key.strings(binding)))


def _is_found(assembler: Assembler, numbers: Linear) -> Linear:
    return assembler.within(numbers, 0, KEY_MAX)


class InPlace:
    """A join through the kept index on some `columns` of a table."""

    def __init__(self, join: Join, table: StoredTable, columns: tuple[int, ...], facts: Facts) -> None:
        self._join, self._table, self._columns, self._facts = join, table, columns, facts
        self._trusts_index = False

    def prepare(self, binding: Binding) -> Steps[None]:
        """Bring the index up to date. The result stays with the state, for the reads that follow."""
        state, resources = binding.states[self._table.id], binding.resources
        if self._columns not in state.indexes:
            bytes_max = resources.bytes_max // KEPT_SHARE
            index = yield from resources.indexes.covering(state.zone_map, self._columns, bytes_max)
            if index is None:
                if resources.indexes.is_changing(self._table.id, self._columns) or not state.segments:
                    raise DeclinedError
                self._facts.unindexed.add(self._join.relation.number)
                raise OutdatedError
            numbers = {segment: position for position, segment in enumerate(state.segments)}
            numbered = index.numbered(state.segments)
            positions = [numbers[numbered[x]] if x in numbered else -1 for x in range(max(numbered) + 2)]
            state.indexes[self._columns] = _described(index, np.array(positions, np.int64))
        if self._trusts_index and not state.indexes[self._columns][0].is_exact:
            self._facts.inexact.add(self._join.relation.number)
            raise OutdatedError

    def emit(self, translator: Translator) -> None:
        """Add the table to a scan. The caller applies its filter and the join's condition."""
        assembler, join, table, columns = translator.assembler, self._join, self._table, self._columns
        number = join.relation.number
        # Only the forms of the keys are needed yet, and instructions without a reader are dropped.
        translator.parts[number] = Part(table, lambda: FALSE)
        probes, matches = _probes(translator, join, [_join_key(translator, each) for each in join.keys])
        key = FALSE
        for each in probes:
            key = assembler.add(key.times(KEY_FACTOR), each)
        slots = Slots(6, lambda binding: binding.states[table.id].indexes[columns][1])
        places = assembler.emit(ops.KEPT, key, x=slots, y=table.layout)
        matches = assembler.both(matches, _is_found(assembler, places))
        self._trusts_index = number not in self._facts.inexact
        if not self._trusts_index:
            translator.parts[number] = Part(table, lambda: places, is_outer=True)
            for probe, term in zip(probes, join.keys, strict=True):
                stored = translator.operand(term)
                is_equal = assembler.within(assembler.add(stored.numbers.times(-1), probe), 0, 0)
                matches = assembler.both(matches, assembler.both(is_equal, stored.valid))
        if join.kind == "left":
            translator.parts[number] = Part(table, lambda: assembler.either(places, ~matches), is_outer=True)
        else:
            assembler.keep(~matches if join.kind == "anti" else matches)
            translator.parts[number] = Part(table, lambda: places)


def _described(index: KeptIndex, positions: I64) -> tuple[KeptIndex, tuple[int, ...], I64]:
    """Return an index, the slots of `KEPT`, and the positions of its segments, to which they refer."""
    entries = index.entries
    is_hashed = isinstance(entries, HashedEntries)
    low = 0 if isinstance(entries, HashedEntries) else entries.low
    words = entries.array.ctypes.data, len(entries.array), low, is_hashed
    return index, (*words, positions.ctypes.data, len(positions) - 1), positions


class Scanned:
    """A join whose relation is scanned first, to number its keys and collect the places of its parts."""

    def __init__(self, join: Join, inner: Translator) -> None:
        assembler, self._join, self._facts = inner.assembler, join, inner.facts
        self.keys = [_join_key(inner, each) for each in join.keys]
        if len(self.keys) > ops.KEYS_MAX:
            raise UnsupportedError
        for each in self.keys:
            assembler.keep(each.valid)
        assembler.output.n_keys, assembler.output.initial_group = len(self.keys), [0] * (len(self.keys) + 1)
        groups = assembler.emit(ops.NUMBER, *(each.numbers for each in self.keys))
        needs_rows = join.adds_columns or join.condition is not None
        self._parts = {x: part for x, part in inner.parts.items() if x >= 0 and needs_rows}
        self._has_duplicates = needs_rows and join.relation.number in self._facts.duplicated
        if (
            join.kind != "inner"
            and join.condition is not None
            and (self._has_duplicates or join.kind != "semi")
        ):
            raise UnsupportedError
        if needs_rows:
            assembler.emit(ops.COLLECT, groups, *(each.places for each in self._parts.values()))

    def finish(self, scan: Scan) -> None:
        """Order the collected rows by their groups. A last row and a last range stand for no partner."""
        binding, n_groups, width = scan.binding, int(scan.frame[ops.N_GROUPS]), len(self._parts) + 1
        rows, ranges = scan.region(ops.ROWS).reshape(-1, width), None
        if self._has_duplicates:
            counts = scan.region(ops.GROUPS).reshape(-1, len(self.keys) + 1)[:, -1]
            ends = np.append(counts, 1).cumsum()
            ranges = np.stack((np.append(0, ends[:-1]), ends), axis=1)
            rows = rows[stable_order(rows[:, 0], n_groups)] if len(rows) else rows
        elif len(rows) > n_groups:
            self._facts.duplicated.add(self._join.relation.number)
            raise OutdatedError
        binding.products[self] = scan, np.concatenate((rows, np.full((1, width), -1))), ranges

    def key_range(self, index: int, binding: Binding) -> tuple[int, int]:
        """Return the least and the greatest value of a key."""
        frame, first = binding.products[self][0].frame, ops.KEYS + ops.KEY_WORDS * index
        if not frame[ops.N_GROUPS]:
            return 1, 0
        return int(frame[first + ops.LEAST_KEY]), int(frame[first + ops.GREATEST_KEY])

    def emit(self, translator: Translator) -> None:
        """Add the relation to a scan. The caller applies the join's condition."""
        assembler, kind, width = translator.assembler, self._join.kind, len(self._parts) + 1
        probes, valid = _probes(translator, self._join, self.keys)
        frame = Slots(1, lambda binding: (binding.products[self][0].address,))
        found = assembler.either(assembler.emit(ops.FIND, *probes, x=frame), ~valid)
        if kind != "left":
            assembler.keep(~_is_found(assembler, found) if kind == "anti" else _is_found(assembler, found))
        if self._has_duplicates:
            ranges = array_slots(lambda binding: binding.products[self][2], 2)
            found = assembler.expand(
                *(assembler.emit(ops.ELEMENT, found, x=ranges, y=2, z=z) for z in (0, 1))
            )
        rows = array_slots(lambda binding: binding.products[self][1], width)
        for word, (number, part) in enumerate(self._parts.items(), 1):
            locate = partial(assembler.emit, ops.ELEMENT, found, x=rows, y=width, z=word)
            translator.parts[number] = Part(part.source, locate, is_outer=part.is_outer or kind == "left")
