"""Turn the probes of a join into the numbers that stand for its keys."""

from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

import numpy as np

from crescando.compute.columns.scaled import scale_up
from crescando.compute.columns.sort_keys import I64
from crescando.compute.kernels import program_format as ops
from crescando.compute.statement.shape import Term
from crescando.engine.scan.programs.assembler import TRUE, Linear
from crescando.engine.scan.programs.binding import Binding
from crescando.engine.scan.programs.operands import OperandEmitter
from crescando.engine.scan.programs.parts import Form, Operand, array_slots
from crescando.engine.scan.programs.scans import ProgramScan

_NO_CODE = np.full(1, -1)


class Probes(NamedTuple):
    """The numbers of each key, the rows on which no probe is NULL, and those of them that can match."""

    numbers: list[Linear]
    valid: Linear
    can_match: Linear


def probes_of(translator: OperandEmitter, terms: Sequence[Term], keys: Sequence[Operand]) -> Probes:
    """Return some expressions in the units or codes of some keys."""
    assembler, numbers, valid, fit = translator.assembler, [], TRUE, TRUE
    for term, key in zip(terms, keys, strict=True):
        probe = translator.coded(term)
        valid, is_string = assembler.both(valid, probe.valid), probe.form is Form.CODE
        if is_string and probe.origin is not None and probe.origin != key.origin:
            codes = array_slots(partial(translation, probe, key))
            numbers.append(assembler.emit(ops.ELEMENT, probe.numbers, array=codes, stride=1))
        elif probe.origin is None if is_string else probe.scale != key.scale:
            converted, fits = assembler.scratch(), assembler.scratch()
            handler = partial(_convert, probe, key)
            assembler.emit(ops.CALL, converted, fits, probe.numbers, probe.valid, handler=handler)
            numbers.append(converted)
            fit = assembler.both(fit, fits)
        else:
            numbers.append(probe.numbers)
    return Probes(numbers, valid, assembler.both(valid, fit))


def translation(probe: Operand, key: Operand, binding: Binding) -> I64:
    """Return for each code of one operand that of the other, or else a number that no row has."""
    assert probe.strings is not None
    assert key.strings is not None
    codes = binding.resources.translations.codes(probe.strings(binding), key.strings(binding))
    return np.ascontiguousarray(codes) if len(codes) else _NO_CODE


def _convert(probe: Operand, key: Operand, scan: ProgramScan) -> None:
    """Convert computed strings, whose dictionary grows during the scan, or decimals of another scale."""
    _, converted, fits, numbers, valid = scan.registers()
    if probe.strings is not None and key.strings is not None:
        rows = valid.nonzero()[0]
        codes, inverse = np.unique(numbers[rows], return_inverse=True)
        converted[:] = -1
        converted[rows] = key.strings(scan.binding).find_array(probe.strings(scan.binding).take(codes))[
            inverse
        ]
        has_key = converted >= 0
    elif probe.scale < key.scale:
        converted[:], too_low, too_high = scale_up(numbers, probe.scale, key.scale)
        has_key = ~(too_low | too_high)
    else:
        converted[:], rest = np.divmod(numbers, 10 ** (probe.scale - key.scale))
        has_key = rest == 0
    fits[:] = -has_key.astype(np.int64)
    scan.count_evaluated(len(numbers))
    scan.skip()
