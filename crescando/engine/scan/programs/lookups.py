"""Evaluate an expression once for each combination of its inputs, so that a scan need only look it up.

The inputs are *digits*: codes of strings, numbers at their `grains`, and tests. The results are kept in
`memos`, which are filled when a scan misses an entry.

Benchmarks for the thresholds: ``bench-shared``, ``bench-functions`` and ``bench-joins``.
"""

from collections.abc import Hashable, Sequence
from math import prod
from typing import Any, NamedTuple

import msgspec
import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.sort_keys import I64, KEY_MAX, Mask
from crescando.compute.expressions.repeats import skeleton
from crescando.compute.expressions.values import Value
from crescando.compute.functions.registry import FAMILY_OF
from crescando.compute.functions.vectors import interpreted
from crescando.compute.kernels import program_format as ops
from crescando.compute.statement.shape import Term
from crescando.engine.plan import calls_in
from crescando.engine.scan.programs.assembler import TRUE, Assembler, Linear, constant
from crescando.engine.scan.programs.binding import Binding, Slots
from crescando.engine.scan.programs.calls import single_units
from crescando.engine.scan.programs.facts import Facts, OutdatedError, UnsupportedError
from crescando.engine.scan.programs.memos import Memo
from crescando.engine.scan.programs.parts import Form, Operand, plain_numbers, plain_operand
from crescando.engine.scan.programs.scans import ProgramScan
from crescando.schema import DataType

ENTRIES_MAX, STRING_ENTRIES_MAX = 1 << 18, 1 << 22
"""The size limit of a memo, and of one whose only digit is a string."""

_AHEAD_MAX, _INTERPRETED_AHEAD_MAX = 1 << 16, 1 << 10
"""Each miss also fills entries in advance, four times as many as the one before, up to these numbers."""

_DOCUMENT_TILE_ROWS = 1 << 13
"""A memo of JSON documents is filled for larger tiles instead of ahead, so it parses only selected rows."""

_DOCUMENT_GAP_MAX = 8
"""If the selected JSON documents are usually further apart, their results do not repay a memo's pages."""

_INTERPRETED_PER_MISS = 64
"""So many calls of Python cost about as much as a suspension, which is all that filling ahead can save."""

_DENSE_MIN = 1 << 7
"""So many missing entries in a run show that the scan needs most of the following ones too."""

_TESTED_STRINGS_MAX = 1 << 13
"""A predicate is evaluated on a whole dictionary of up to this size, to select rows by their codes."""

_LARGE_ENTRIES, _LARGE_MEMOS_MAX = 1 << 16, 2
"""If more memos of one expression have had so many entries in such runs, its constants keep changing. A cycle
is then faster, since it matches a column with automata or its cached function results."""


class Digit(NamedTuple):
    """A bounded operand at a grain, numbered from 0. If it can be NULL, that comes first."""

    operand: Operand
    grain: int = 1

    @property
    def first(self) -> int:
        """The quotient that the digit 0 stands for."""
        return self.operand.low // self.grain - self.operand.is_nullable

    @property
    def size(self) -> int:
        """The number of values."""
        return self.operand.high // self.grain - self.first + 1

    def emit(self, assembler: Assembler) -> Linear:
        """Return the digit of each row."""
        quotient = assembler.divide(self.operand.numbers.plus(-self.first * self.grain), self.grain)
        return assembler.both(quotient, self.operand.valid)

    def exists(self, binding: Binding, digits: I64) -> Mask:
        """Return which digits stand for a value; a dictionary may not have reached its bound."""
        strings = self.operand.strings
        return digits + self.first < (KEY_MAX if strings is None else len(strings(binding)))

    def value(self, binding: Binding, digits: I64, *, is_last: bool) -> Value:
        """Return the first or the last value that each of some digits stands for."""
        operand = self.operand
        numbers = digits + self.first
        if self.grain > 1:
            numbers = (numbers * self.grain + (self.grain - 1) * is_last).clip(operand.low, operand.high)
        return operand.value(binding, numbers, digits > 0 if operand.is_nullable else None)


def can_be_memoized(digits: Sequence[Digit]) -> bool:
    """Return whether some digits have few enough combinations."""
    is_one_string = len(digits) == 1 and digits[0].operand.form is Form.CODE
    return prod([each.size for each in digits]) <= (STRING_ENTRIES_MAX if is_one_string else ENTRIES_MAX)


class MemoLookup:
    """The use of a memo in a program.

    `on_digits` is `term` with the digits as its columns. With a `scale`, wide decimals become units. The
    results of a *key* are numbered, since groups are found faster by dense numbers. `documents` is the
    origin of an input that has another string in most rows.
    """

    def __init__(
        self,
        term: Term,
        on_digits: Term,
        digits: Sequence[Digit],
        scale: int | None,
        facts: Facts,
        *,
        is_key: bool,
        documents: tuple[int, int] | None,
    ) -> None:
        self._term, self._on_digits, self._digits = term, on_digits, digits
        self._scale, self._facts = scale, facts
        self._has_codes = term.type.is_textual and scale is None
        self._is_key, self._documents = is_key, documents
        self._width = 4 if self._has_codes or is_key or term.type is DataType.BOOL else 8
        self._is_nullable = term in facts.nullable or any(each.operand.is_nullable for each in digits)
        without_indexes, self._parameters = skeleton(on_digits)  # Equal expressions share their memo.
        self._strings = [each.operand.strings for each in digits if each.operand.strings is not None]
        ranges = [(x.operand.low, x.operand.high, x.operand.is_nullable, x.grain) for x in digits]
        self._name = msgspec.msgpack.encode((without_indexes, ranges, scale, is_key))
        is_interpreted = any(map(interpreted, calls_in([on_digits])))
        has_json = any(FAMILY_OF.get(each.op) == "json" for each in calls_in([on_digits]))
        self._parses_documents = has_json and documents is not None
        self._ahead_max = _INTERPRETED_AHEAD_MAX if is_interpreted else _AHEAD_MAX

    def emit(self, assembler: Assembler) -> Operand:
        """Return the result of each row."""
        index, kind, slots, valid = constant(0), self._term.type, Slots(1, self._bind), TRUE
        if self._parses_documents:
            assembler.tile_rows_min = _DOCUMENT_TILE_ROWS
        for each in self._digits:
            index = assembler.add(index.times(each.size), each.emit(assembler))
        wanted = ops.ANY_VALUE if self._is_nullable else ops.NOT_NULL_VALUE
        numbers = assembler.emit(
            ops.LOOKUP,
            index,
            memo=slots,
            width=self._width,
            returns=wanted,
            handler=self._fill,
            subject=(self._term,),
        )
        if self._is_nullable:
            valid = assembler.emit(
                ops.LOOKUP, index, memo=slots, width=self._width, returns=ops.VALIDITY, handler=self._fill
            )
        if self._has_codes:
            return Operand(numbers, valid, kind, form=Form.CODE, strings=self._dictionary)
        if self._is_key:
            return Operand(numbers, valid, kind, form=Form.ROW, rows=self._values)
        if self._scale is not None:
            return Operand(numbers, valid, kind, scale=self._scale)
        return plain_operand(numbers, valid, kind)

    @property
    def numbers_results(self) -> bool:
        """Whether its results are numbers that only the memo can turn into values."""
        return self._has_codes or self._is_key

    @property
    def string_column(self) -> int | None:
        """The stored string column that is its only input, if there is one."""
        operand = self._digits[0].operand
        return operand.origin[1] if len(self._digits) == 1 and operand.strings and operand.origin else None

    def accepted_codes(self, binding: Binding) -> I64 | None:
        """Return the codes of `string_column` on which a predicate is true or fails, if few enough are.

        The result is None if it accepts NULL, or if another thread is filling its memo.
        """
        memo: Memo = binding.products[self]
        digit, n_strings = self._digits[0], len(self._strings[0](binding))
        # A dictionary that has outgrown the memo fails a guard once a row has one of its new strings.
        if n_strings > _TESTED_STRINGS_MAX or digit.operand.low > 0 or n_strings > digit.operand.high + 1:
            return None
        entries: NDArray[Any] = memo.entries[: n_strings - digit.first]
        if len(missing := (entries == ops.UNFILLED).nonzero()[0]):
            if memo.writer.setdefault(None, binding) is not binding:
                return None
            try:
                self._store(binding, memo, missing, 0)
            finally:
                del memo.writer[None]
        codes = ((entries == ops.UNFILLED) | (entries > ops.ENTRY_OFFSET)).nonzero()[0] + digit.first
        return None if 2 * len(codes) > n_strings or (len(codes) and codes[0] < 0) else codes

    def _dictionary(self, binding: Binding) -> Dictionary:
        memo: Memo = binding.products[self]
        return memo.strings

    def _values(self, binding: Binding) -> Value:
        memo: Memo = binding.products[self]
        return Value(self._term.type, memo.numbers.astype(PHYSICAL[self._term.type], copy=False))

    def _bind(self, binding: Binding) -> tuple[int]:
        key: list[Hashable] = [self._name]
        if self._parameters:  # The encoding distinguishes the two zeros of a float.
            key += (msgspec.msgpack.encode([binding.parameters[each] for each in self._parameters]),)
        for strings in self._strings:
            key += (strings(binding).lineage,)
        memos = binding.resources.memos
        if (memo := memos.known.get(name := tuple(key))) is None:
            size = prod([each.size for each in self._digits])
            memo = memos.known[name] = Memo(size, self._width, self._term.type)
            memos.trim()
        binding.products[self] = memo
        return (memo.address,)

    def _fill(self, scan: ProgramScan) -> None:
        memo: Memo = scan.binding.products[self]
        if self.numbers_results and memo.writer.setdefault(None, scan) is not scan:
            return  # The scan will ask again. Other entries are the same whichever thread fills them.
        try:
            indices = scan.registers()[1]
            found = memo.entries[indices]
            if not self._is_nullable and (found == ops.NULL_ENTRY).any():
                self._facts.nullable.add(self._term)
                raise OutdatedError
            missing = indices[found == ops.UNFILLED]
            if len(missing):
                missing.sort()
                missing = missing[np.append(True, missing[1:] != missing[:-1])]
                self._check_density(missing, len(indices))
                wanted = np.concatenate((missing, self._ahead(scan.binding, memo, missing)))
                self._store(scan.binding, memo, wanted, len(missing))
                scan.count_evaluated(len(wanted))
        finally:
            if self.numbers_results:
                del memo.writer[None]

    def _check_density(self, missing: I64, n_rows: int) -> None:
        """Give up the memos of a column of documents if the scan skips most of them.

        Filling ahead would evaluate those too, and filling only the missing ones suspends each small tile.
        """
        if not self._documents or 2 * len(missing) <= n_rows:
            return
        is_sparse = missing[-1] - missing[0] >= 2 * len(missing)
        if is_sparse and self._parses_documents:  # A large tile can span distant runs of codes.
            is_sparse = np.median(np.diff(missing)) > _DOCUMENT_GAP_MAX or len(missing) < _DENSE_MIN
        if is_sparse:
            self._facts.skipped.add(self._documents)
            self._facts.dense.discard(self._term)
            raise OutdatedError
        if len(missing) >= _DENSE_MIN:
            self._facts.dense.add(self._term)

    def _ahead(self, binding: Binding, memo: Memo, missing: I64) -> I64:
        """Return further entries to fill, so that a scan which needs many is suspended only a few times."""
        # Codes and times mostly ascend with the rows, so the scan will next miss the following entries.
        is_run = missing[-1] - missing[0] < 4 * len(missing)
        is_dense = is_run and len(missing) >= _DENSE_MIN
        n_ahead_max = _AHEAD_MAX if is_dense else self._ahead_max
        if n_ahead_max < _AHEAD_MAX:
            n_ahead_max = min(n_ahead_max, _INTERPRETED_PER_MISS * len(missing))
        n_filled = memo.n_ahead = min(max(4 * memo.n_ahead, 8 * len(missing)), n_ahead_max)
        if self._parses_documents and len(missing) >= _DENSE_MIN:
            memo.n_ahead, n_filled = 0, len(missing)
        if is_dense and not binding.is_join:
            self._count_dense(memo, n_filled)
        first = int(missing[-1]) + 1 if is_run else memo.cursor
        if not is_run:
            memo.cursor = first + memo.n_ahead
        indices: I64 = (memo.entries[first : first + memo.n_ahead] == ops.UNFILLED).nonzero()[0] + first
        exists = np.ones(len(indices), np.bool_)
        for digit, numbers in zip(self._digits, self._split(indices), strict=True):
            exists &= digit.exists(binding, numbers)
        return indices[exists]

    def _count_dense(self, memo: Memo, n_filled: int) -> None:
        """Leave the shape to cycles if its executions keep filling large memos."""
        n_before, memo.n_dense = memo.n_dense, memo.n_dense + n_filled
        if n_before < _LARGE_ENTRIES <= memo.n_dense:
            self._facts.large_memos[self._term] += 1
            if self._facts.large_memos[self._term] > _LARGE_MEMOS_MAX:
                raise UnsupportedError

    def _split(self, indices: I64) -> Sequence[I64]:
        return (
            np.unravel_index(indices, [each.size for each in self._digits]) if self._digits[1:] else [indices]
        )

    def _evaluate(self, binding: Binding, indices: I64, *, is_last: bool) -> Value:
        pairs = zip(self._digits, self._split(indices), strict=True)
        columns = {
            n: digit.value(binding, numbers, is_last=is_last) for n, (digit, numbers) in enumerate(pairs)
        }
        return binding.evaluate(self._on_digits, columns, len(indices))

    def _store(self, binding: Binding, memo: Memo, indices: I64, n_needed: int) -> None:
        """Fill some entries. Any but the first `n_needed` may fail, and then stay unfilled."""
        value = self._evaluate(binding, indices, is_last=False)
        fails = np.zeros(len(indices), np.bool_) if value.error is None else value.error != 0
        if any(each.grain > 1 for each in self._digits):  # Only a part of a grain may overflow.
            errors = self._evaluate(binding, indices, is_last=True).error
            fails |= False if errors is None else errors != 0
        is_known = value.known()
        if self._has_codes:
            numbers = memo.codes(value)
        elif self._scale is None:
            numbers = memo.numbered(plain_numbers(value)) if self._is_key else plain_numbers(value)
        else:
            numbers, is_regular = self._units(value, is_known[:n_needed] & ~fails[:n_needed])
            fails |= is_known & ~is_regular
        fails |= is_known & (numbers > KEY_MAX - ops.ENTRY_OFFSET)
        if fails[:n_needed].any():
            self._facts.failing.add(self._term)
            raise OutdatedError
        entries = numbers + ops.ENTRY_OFFSET * (numbers >= 0)
        if value.valid is not None:
            entries[~is_known] = ops.NULL_ENTRY
        if fails.any():
            indices, entries = indices[~fails], entries[~fails]
        memo.entries[indices] = entries
        if self._has_codes:
            binding.resources.memos.trim()

    def _units(self, value: Value, is_needed: Mask) -> tuple[I64, Mask]:
        """Return wide decimals as units, and which of them have exactly the expected scale."""
        assert self._scale is not None
        found = single_units(value, self._scale)
        if found is None:
            self._facts.failing.add(self._term)
            raise OutdatedError
        units, scales = found
        needed = scales[: len(is_needed)][is_needed]
        if len(needed) and needed[0] != self._scale and self._term not in self._facts.scales:
            self._facts.scales[self._term] = int(needed[0])
            raise OutdatedError
        return units, scales == self._scale
