"""The code of a scan, its frame while it runs, and the work that the kernel leaves to Python."""

from __future__ import annotations

from collections.abc import Callable, Generator
from dataclasses import dataclass
from typing import Any, TypeVar

import numpy as np

from crescando.engine import kernels
from crescando.engine.columns.sort_keys import I64
from crescando.engine.kernels import programs as ops
from crescando.engine.scan.programs.binding import Binding, Slots
from crescando.engine.scan.programs.facts import DeclinedError

T = TypeVar("T")

_CALL_WORK, _CALLED_ROW_WORK = 50_000, 20
"""The work that is counted when Python handles a suspension, and for each row that it evaluates."""


_OBJECT_BYTES = 2 << 10

Handler = Callable[["Scan"], None]
"""Deals with a scan that an instruction has suspended."""


@dataclass(slots=True)
class Code:
    """An assembled scan. `slots` yields its arguments; `handlers` is by the position of the instruction."""

    template: I64
    n_words: int
    slots: list[Slots]
    handlers: dict[int, Handler]
    has_calls: bool

    @property
    def n_bytes(self) -> int:
        """Its approximate memory, with the objects that bind and resume it."""
        return self.template.nbytes + _OBJECT_BYTES * (len(self.slots) + len(self.handlers))


class Scan:
    """A frame, which the kernel can advance. It declines to collect more than `row_words_max`."""

    __slots__ = ("_code", "_grown", "_row_words_max", "address", "binding", "frame")

    def __init__(self, code: Code, binding: Binding, row_words_max: int = 1 << 62) -> None:
        arguments: list[int] = []
        for each in code.slots:
            arguments += each.bind(binding)
        self._code, self.binding, self._row_words_max = code, binding, row_words_max
        self._grown: dict[int, I64] = {}
        self.frame = np.empty(code.n_words, np.int64)
        start = kernels.compiled("programs").start
        self.address: int = start(self.frame, code.template, np.array(arguments, np.int64))

    def region(self, number: int) -> I64:
        """Return the used words of a region."""
        first = ops.REGIONS + ops.REGION_WORDS * number
        n_used = self.frame[first + ops.USED]
        if number in self._grown:
            return self._grown[number][:n_used]
        offset = self._code.template[first + ops.ADDRESS]
        return self.frame[offset : offset + n_used]

    def resume(self) -> None:
        """Do what the kernel has asked for."""
        frame = self.frame
        if frame[ops.STATUS] == ops.FULL:
            self._grow(int(frame[ops.WANTED_REGION]), int(frame[ops.WANTED_WORDS]))
        else:
            frame[ops.WORK] += _CALL_WORK
            self._code.handlers[int(frame[ops.PC])](self)
        frame[ops.STATUS] = ops.READY

    def registers(self) -> list[I64]:
        """Return the target and then the inputs of the instruction that has suspended the scan."""
        instruction, template = self._instruction(), self._code.template
        n_rows, step = self.frame[ops.N_ROWS], template[ops.TILE_ROWS] + ops.PADDING
        numbers = instruction[ops.TARGET], *instruction[ops.INPUTS :]
        offsets = [template[ops.REGISTERS] + step * each for each in numbers]
        return [self.frame[each : each + n_rows] for each in offsets]

    def count_evaluated(self, n_rows: int) -> None:
        """Account for the rows on which a handler has evaluated an expression."""
        self.frame[ops.WORK] += _CALLED_ROW_WORK * n_rows

    def skip(self) -> None:
        """Move past the instruction that has suspended the scan."""
        self.frame[ops.PC] += len(self._instruction())

    def _instruction(self) -> list[int]:
        template = self._code.template
        first = template[ops.CODE] + self.frame[ops.PC]
        words: list[int] = template[first : first + template[first + ops.LENGTH]].tolist()
        return words

    def _grow(self, number: int, n_words: int) -> None:
        if number == ops.ROWS and n_words > self._row_words_max:
            raise DeclinedError
        first, used = ops.REGIONS + ops.REGION_WORDS * number, self.region(number)
        room = int(self.frame[first + ops.ROOM])
        n_words = max(n_words, 2 * room)
        self.binding.charge(8 * (n_words - room))
        grown = self._grown[number] = np.empty(n_words, np.int64)
        grown[: len(used)] = used
        self.frame[first + ops.ADDRESS], self.frame[first + ops.ROOM] = grown.ctypes.data, n_words


Steps = Generator[Scan | None, Any, T]
"""Yields each scan that must be run to its end, or None for a pause in other work."""
