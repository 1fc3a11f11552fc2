"""The two ways in which a scan finds the partners of its rows.

A table with a unique key can be joined *in place*, through an index (`joins.indexed`). Any relation can be
scanned first, and then looked up among the groups of that scan.

Benchmarks for the thresholds: ``bench-tenants`` and ``bench-joins``.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import numpy as np

from crescando.common.lazy import lazy_import
from crescando.compute import kernels
from crescando.compute.columns.sort_keys import I64, KEY_MAX, KEY_MIN
from crescando.compute.kernels import program_format as ops
from crescando.compute.kernels.merging import ALL_ROWS, OR, merge_at
from crescando.compute.kernels.program_groups import distribute
from crescando.compute.statement.relations import RelationJoin
from crescando.compute.statement.shape import Term
from crescando.engine.scan.programs.assembler import FALSE, PLACES, TRUE, Assembler, Linear
from crescando.engine.scan.programs.binding import Binding, Slots
from crescando.engine.scan.programs.facts import OutdatedError, UnsupportedError
from crescando.engine.scan.programs.operands import OperandEmitter
from crescando.engine.scan.programs.parts import HeldRows, Operand, Part, StoredTable, array_slots
from crescando.engine.scan.programs.scans import ProgramScan
from crescando.engine.storage.index_keys import KEY_FACTOR, IndexKey

if TYPE_CHECKING:
    from crescando.engine.scan.programs.keys import Probes, probes_of, translation
else:
    lazy_import(globals(), "crescando.engine.scan.programs.keys", "probes_of", "translation")

_LOOKED_UP_MAX = 1 << 10
"""More string keys are translated through their whole dictionary, which is kept."""

_ADDRESSED_SPAN_MAX = 1 << 18
"""Keys that span no more values address the sets of a team's members."""

_NO_WORDS: I64 = np.zeros(0, np.int64)


def _is_found(assembler: Assembler, numbers: Linear) -> Linear:
    return assembler.within(numbers, 0, KEY_MAX)


def join_in_place(translator: OperandEmitter, join: RelationJoin, table: StoredTable, key: IndexKey) -> None:
    """Add a table to a scan through an index. The caller applies its filter and the join's condition."""
    assembler, number = translator.assembler, join.relation.number

    def described(binding: Binding) -> tuple[int, int]:
        index = binding.states[table.id].indexes[key]
        return index.words.ctypes.data, len(index.runs)

    # Only the forms of the keys are needed yet, and instructions without a reader are dropped.
    translator.parts[number] = Part(table, lambda: FALSE)
    probes, _, can_match = probes_of(translator, join.probes, list(map(translator.coded, join.keys)))
    combined = FALSE
    for each in probes:
        combined = assembler.add(combined.times(KEY_FACTOR), each)
    places = assembler.emit(
        ops.PROBE, combined, *probes, index=Slots(2, described), layout=table.layout, subject=table.name
    )
    matches = assembler.both(can_match, _is_found(assembler, places))
    if join.kind == "left":
        translator.parts[number] = Part(table, lambda: assembler.either(places, ~matches), is_outer=True)
    else:
        assembler.keep(~matches if join.kind == "anti" else matches)
        translator.parts[number] = Part(table, lambda: places)


class _Found(NamedTuple):
    """The product of a `Scanned`: its rows, and for each group its first row and its set of members."""

    scan: ProgramScan
    rows: I64 = _NO_WORDS
    starts: I64 = _NO_WORDS
    sets: I64 = _NO_WORDS
    sets_by_key: tuple[int, ...] = ()
    """The slots of `STEPS`, if keys address the sets."""


class Scanned:
    """A join whose relation is scanned first, to number its keys and collect the places of its parts."""

    def __init__(self, join: RelationJoin, inner: OperandEmitter, *, ignores_sets: bool = False) -> None:
        assembler, output, self._number = inner.assembler, inner.assembler.output, join.relation.number
        self.keys = list(map(inner.coded, join.keys))
        words = [each.numbers for each in self.keys]
        if len(words) > ops.KEYS_MAX:
            raise UnsupportedError
        if join.kind == "not in":  # NULL has a group of its own.
            words = [assembler.both(words[0], self.keys[0].valid), self.keys[0].valid]
        for each in self.keys if join.kind != "not in" else ():
            assembler.keep(each.valid)
        output.n_keys, output.initial_group = len(words), [0] * (len(words) + 1)
        groups = assembler.emit(ops.NUMBER, *words)
        needs_rows = join.adds_columns or join.condition is not None
        self._parts = {x: part for x, part in inner.parts.items() if x >= 0 and needs_rows}
        self._has_sets = inner.sets != TRUE and not ignores_sets
        self._pads_groups = self._has_sets and join.kind == "left"
        """Whether each group ends with a row without a partner, for the members that accept no other."""
        self._has_duplicates = self._pads_groups or (needs_rows and self._number in inner.facts.duplicated)
        self._needs_rows, self._width = needs_rows, len(self._parts) + self._has_sets
        self._rows = array_slots(lambda binding: binding.products[self].rows, self._width)
        differs = self._has_sets or inner.differs(join.condition)
        if differs and (join.kind == "not in" or (join.kind == "left" and join.condition is not None)):
            raise UnsupportedError
        is_dense = len(words) == 1 and self._number not in inner.facts.sparse
        self._has_sets_by_key = is_dense and self.only_intersects(join)
        if self._width:
            assembler.collect(
                [groups, *(each.places for each in self._parts.values()), *[inner.sets] * self._has_sets]
            )
            output.rows_have_groups = True

    def finish(self, scan: ProgramScan) -> None:
        """Keep what the lookups need. A last row and a last group stand for no partner."""
        n_groups, collected = int(scan.frame[ops.N_GROUPS]), scan.region(ops.ROWS)
        rows, starts, sets = _NO_WORDS, _NO_WORDS, _NO_WORDS
        if self._has_sets:
            sets, words = np.zeros(n_groups + 1, np.int64), collected.reshape(-1, 1 + self._width)
            kernels.selected(merge_at)(sets, words[:, 0].copy(), words[:, -1].copy(), ALL_ROWS, OR)
        if self._needs_rows or self._pads_groups:
            rows, starts = self._by_group(scan, collected, sets)
        scan.set_region(ops.ROWS, _NO_WORDS, 0)
        by_key = self._sets_by_key(scan, sets[:-1]) if self._has_sets_by_key else ()
        scan.binding.products[self] = _Found(scan, rows, starts, sets, by_key)

    def _by_group(self, scan: ProgramScan, collected: I64, sets: I64) -> tuple[I64, I64]:
        """Return the rows in the order of their groups and, if keys repeat, where each group begins."""
        n_groups, width = int(scan.frame[ops.N_GROUPS]), self._width
        n_rows, buffers = len(collected) // (1 + width), scan.binding.resources.buffers
        if n_rows > n_groups and not self._has_duplicates:
            scan.binding.facts.duplicated.add(self._number)
            raise OutdatedError
        n_rows += n_groups * self._pads_groups
        scan.binding.charge(8 * (n_rows * width + 2 * n_groups))
        rows, starts = buffers.take((n_rows + 1) * width)[: (n_rows + 1) * width], _NO_WORDS
        rows[n_rows * width :] = -1
        if not self._has_duplicates:
            rows[: n_rows * width].reshape(-1, width)[:] = collected.reshape(-1, 1 + width)[:, 1:]
            return rows, starts
        counts = scan.region(ops.GROUPS)[len(self.keys) :: len(self.keys) + 1]
        starts = buffers.take(n_groups + 2)[: n_groups + 2]
        starts[:2] = 0
        np.cumsum(counts + 1 if self._pads_groups else counts, out=starts[2:])
        # Each cursor ends at the start of the next group.
        cursors = starts[1 : n_groups + 1]
        kernels.selected(distribute)(collected, 1 + width, cursors, rows)
        if self._pads_groups:
            padding = np.full((n_groups, 1 + width), -1)
            padding[:, 0], padding[:, -1] = np.arange(n_groups), ~sets[:-1]
            kernels.selected(distribute)(padding.reshape(-1), 1 + width, cursors, rows)
        starts[n_groups + 1] = n_rows + 1
        return rows, starts[: n_groups + 1]

    def _sets_by_key(self, scan: ProgramScan, sets: I64) -> tuple[int, ...]:
        """Return the slots of `STEPS` for an array with an empty set before and after those of the keys."""
        keys = scan.region(ops.GROUPS)[::2]
        low, high = (int(keys.min()) - 1, int(keys.max()) + 1) if len(keys) else (0, 0)
        if high - low > _ADDRESSED_SPAN_MAX or low < KEY_MIN or high > KEY_MAX:
            scan.binding.facts.sparse.add(self._number)
            raise OutdatedError
        by_key = np.zeros(high - low + 1, np.int64)
        by_key[keys - low] = sets
        return scan.binding.address(by_key), 0, low, high

    def found(self, index: int, probe: Operand, binding: Binding) -> I64:
        """Return the values of a key, as the numbers of a stored column that probes it."""
        scan: ProgramScan = binding.products[self].scan
        keys, key = scan.region(ops.GROUPS)[index :: len(self.keys) + 1], self.keys[index]
        if probe.strings is None or key.strings is None or probe.origin == key.origin:
            return keys
        if len(keys) <= _LOOKED_UP_MAX:
            codes = probe.strings(binding).find_array(key.strings(binding).take(keys.copy()))
        else:
            codes = translation(key, probe, binding)[keys]
        return codes[codes >= 0].astype(np.int64)

    def only_intersects(self, join: RelationJoin) -> bool:
        """Return whether `emit` leaves the rows without a member to `OperandEmitter.drop_rejected`."""
        is_plain = join.condition is None and not self._has_duplicates
        return self._has_sets and join.needs_match and is_plain

    def emit(self, translator: OperandEmitter, join: RelationJoin) -> None:
        """Add the relation to a scan, with the join's condition."""
        assembler, kind, condition = translator.assembler, join.kind, join.condition
        probes = probes_of(translator, join.probes, self.keys)
        if kind == "not in":
            self._keep_absent(assembler, probes)
            return
        if self._has_sets_by_key:
            # The few rows that remain after all intersections look up their partners.
            slots = Slots(4, lambda binding: binding.products[self].sets_by_key)
            sets = assembler.emit(ops.STEPS, probes.numbers[0], steps=slots)
            translator.intersect(assembler.both(sets, probes.can_match))
            self._locate_parts(translator, False, partial(self._find, assembler, *probes.numbers))
            return
        found = assembler.either(self._find(assembler, *probes.numbers), ~probes.can_match)
        accepted, differs = _is_found(assembler, found), self._has_sets or translator.differs(condition)
        is_searched = condition is not None and (
            kind in ("left", "anti") or (kind == "semi" and self._has_duplicates)
        )
        if condition is not None and is_searched:
            accepted = self._has_partner(translator, found, condition)
        elif self._has_sets:
            accepted = assembler.emit(
                ops.ELEMENT, found, array=array_slots(lambda x: x.products[self].sets), stride=1
            )
        if self.only_intersects(join):
            translator.intersect(accepted)
        elif kind != "left":
            (translator.keep_sets if differs else assembler.keep)(~accepted if kind == "anti" else accepted)
        elif is_searched:
            found = assembler.either(found, ~accepted)
        if kind == "anti" or (kind == "semi" and (is_searched or condition is None)):
            return
        rows = assembler.expand(*self._range(assembler, found)) if self._has_duplicates else found
        if kind == "left" and condition is not None and self._has_duplicates:
            # The condition must not be evaluated on the row that stands for no partner.
            is_found = _is_found(assembler, found)
            end = assembler.add(rows, is_found.times(-1))
            holds = translator.search(rows, end, condition, partial(self._add_parts, translator, False))
            assembler.keep(assembler.either(holds, ~is_found))
        self._add_parts(translator, kind == "left", rows, has_sets=self._has_duplicates)
        translator.keep([] if kind == "left" or condition is None else [condition])

    def _find(self, assembler: Assembler, *keys: Linear) -> Linear:
        return assembler.emit(
            ops.FIND, *keys, frame=Slots(1, lambda binding: (binding.products[self].scan.address,))
        )

    def _keep_absent(self, assembler: Assembler, probes: Probes) -> None:
        """Keep the rows for which NOT IN is true."""
        has_null = _is_found(assembler, self._find(assembler, FALSE, FALSE))
        is_present = _is_found(assembler, self._find(assembler, probes.numbers[0], TRUE))
        may_be_present = assembler.either(has_null, assembler.both(is_present, probes.can_match))
        is_empty = Slots(1, lambda binding: (-(binding.products[self].scan.frame.item(ops.N_GROUPS) == 0),))
        is_absent = assembler.both(~may_be_present, probes.valid)
        assembler.keep(assembler.either(is_absent, assembler.emit(ops.ARGUMENT, value=is_empty)))

    def _range(self, assembler: Assembler, found: Linear) -> tuple[Linear, Linear]:
        """Return the first and the end of the rows of some groups."""
        if not self._has_duplicates:
            return found, found.plus(1)
        # The end of the last group follows the array in its memory.
        starts = array_slots(lambda binding: binding.products[self].starts)
        first, end = (
            assembler.emit(ops.ELEMENT, found, array=starts, stride=1, word=word) for word in (0, 1)
        )
        return first, end

    def _has_partner(self, translator: OperandEmitter, found: Linear, condition: Term) -> Linear:
        assembler = translator.assembler
        first, end = self._range(assembler, found)
        end = assembler.choose(_is_found(assembler, found), end, first)
        return translator.search(first, end, condition, partial(self._add_parts, translator, False))

    def _add_parts(
        self, translator: OperandEmitter, is_outer: bool, rows: Linear, *, has_sets: bool = True
    ) -> None:
        if self._has_sets and has_sets:
            translator.keep_sets(self._word(translator.assembler, lambda: rows, self._width - 1))
        self._locate_parts(translator, is_outer, lambda: rows)

    def _locate_parts(self, translator: OperandEmitter, is_outer: bool, rows: Callable[[], Linear]) -> None:
        for word, (number, part) in enumerate(self._parts.items()):
            locate = partial(self._word, translator.assembler, rows, word)
            translator.parts[number] = Part(part.source, locate, is_outer=part.is_outer or is_outer)

    def _word(self, assembler: Assembler, rows: Callable[[], Linear], word: int) -> Linear:
        return assembler.emit(ops.ELEMENT, rows(), array=self._rows, stride=self._width, word=word)


class Pause:
    """Ends a scan by holding its rows and numbering one of their columns, so that another scan can continue.

    `keys` restricts the scan of a joined relation in between. A row whose column is NULL is held too.
    """

    def __init__(self, reverse: RelationJoin, translator: OperandEmitter) -> None:
        self.source = HeldRows()
        self._parts = {number: part for number, part in translator.parts.items() if number >= 0}
        self._has_sets = translator.sets != TRUE
        self._width = len(self._parts) + self._has_sets
        translator.assembler.collect(
            [*(each.places for each in self._parts.values()), *[translator.sets] * self._has_sets]
        )
        self.keys = Scanned(reverse, translator, ignores_sets=True)

    def finish(self, scan: ProgramScan) -> None:
        """Keep the rows and the keys."""
        rows, products = scan.region(ops.ROWS), scan.binding.products
        products[self.source], products[self.source.n_rows_key] = rows, len(rows) // self._width
        products[self.keys] = _Found(scan)

    def resume(self, translator: OperandEmitter) -> None:
        """Add the parts to a scan of `source`."""
        source, width = self.source, self._width
        places = array_slots(lambda binding: binding.products[source], width)
        if self._has_sets:
            translator.sets = translator.assembler.emit(
                ops.ELEMENT, PLACES, array=places, stride=width, word=width - 1
            )
        for word, (number, part) in enumerate(self._parts.items()):
            locate = partial(
                translator.assembler.emit, ops.ELEMENT, PLACES, array=places, stride=width, word=word
            )
            translator.parts[number] = Part(part.source, locate, is_outer=part.is_outer)
