"""The code of a scan, its frame while it runs, and the work that the kernel leaves to Python.

Benchmarks for the thresholds: ``bench-dashboards`` and ``bench-joins``.
"""

from collections.abc import Callable, Generator, Sequence
from typing import Any, TypeVar

import msgspec
import numpy as np

from crescando.compute import kernels
from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.work import WORK
from crescando.compute.kernels import program_format as ops
from crescando.compute.kernels.programs import rewind, start
from crescando.compute.statement.shape import Term
from crescando.engine.scan.programs.binding import Binding, Slots

T = TypeVar("T")

_CALL_WORK, _CALLED_ROW_WORK, _INTERPRETED_WORK = 50_000, 20, 2_000
"""The work that is counted when Python handles a suspension, for each row that it evaluates, and for each
call of a function on single values.
"""

_OBJECT_BYTES = 2 << 10

_FRAME_WORDS_MAX = 1 << 17
"""Most pages of a smaller frame are never touched."""

_QUICK_GROWTH_MAX = 1 << 20
"""Up to this many words, a region grows fourfold, which saves suspensions and copies."""

Handler = Callable[["ProgramScan"], None]
"""Deals with a scan that an instruction has suspended."""

Subject = str | tuple[Term, ...]
"""The name of what an instruction reads, or the expressions that it evaluates. Only listings use it."""


class ScanOutput(msgspec.Struct):
    """What a scan leaves in its regions.

    Attributes
    ----------
    is_divisible : bool
        Whether parts of the scan may run in different threads; see `division`.
    rows_have_groups : bool
        Whether each collected row begins with the number of its group.
    tile_rows : int
        The size of a tile, unless it is the default.
    when_full : dict
        By region, a function that is called before it grows. It returns True if it has made room instead.
    """

    n_keys: int = 0
    initial_group: list[int] = msgspec.field(default_factory=list)
    n_regions: int = ops.LISTS
    row_words: int = 0
    tile_rows: int = 0
    is_backward: bool = False
    is_divisible: bool = True
    rows_have_groups: bool = False
    when_full: dict[int, Callable[[ProgramScan], bool]] = msgspec.field(default_factory=dict)


class Code(msgspec.Struct, eq=False):
    """An assembled scan. `slots` yields its arguments; `handlers` and `subjects` are by position."""

    template: I64
    n_words: int
    slots: list[Slots]
    handlers: dict[int, Handler]
    subjects: dict[int, Subject]
    output: ScanOutput
    merging: Code | None = None
    """The code that merges the groups of its parts, once that is needed."""
    choose: Callable[[Binding], I64 | None] | None = None
    """Returns the only zones that an execution must visit, if indexes know them."""

    @property
    def n_bytes(self) -> int:
        """Its approximate memory, with the objects that bind and resume it."""
        return self.template.nbytes + _OBJECT_BYTES * (len(self.slots) + len(self.handlers))


class ProgramScan:
    """A frame, which the kernel can advance.

    Attributes
    ----------
    parts : list of ProgramScan
        The scans that have taken over its later zones, in order.
    error : Exception or None
        What `resume` has raised. The scan cannot continue then.
    work : int
        The work so far, apart from that in the frame.
    """

    __slots__ = (
        "_arguments",
        "_chosen",
        "_grown",
        "address",
        "binding",
        "code",
        "error",
        "frame",
        "is_part",
        "parts",
        "work",
    )

    def __init__(self, code: Code, binding: Binding, arguments: I64 | None = None) -> None:
        chosen = None
        if arguments is None:
            chosen = None if code.choose is None else code.choose(binding)
            words: list[int] = []
            for each in code.slots:
                words += each.bind(binding)
            arguments = np.array(words, np.int64)
        self.code, self.binding, self._arguments, self.work = code, binding, arguments, 0
        self.parts: list[ProgramScan] = []
        self.is_part = False
        self.error: Exception | None = None
        self._chosen = chosen
        self._grown: dict[int, I64] = {}
        if is_large := code.n_words > _FRAME_WORDS_MAX:
            binding.charge(8 * code.n_words)
        self.frame = (
            binding.resources.buffers.take(code.n_words) if is_large else np.empty(code.n_words, np.int64)
        )
        self.address: int = kernels.selected(start)(self.frame, code.template, arguments)
        if chosen is not None:  # It is already in its first zone, which needs no test.
            self.frame[ops.CHOSEN] = chosen.ctypes.data

    @property
    def has_chosen_zones(self) -> bool:
        """Whether it visits only the zones of a bitmap."""
        return self._chosen is not None

    def twin(self) -> ProgramScan:
        """Return a new scan with the same arguments."""
        return ProgramScan(self.code, self.binding, self._arguments)

    def set_arguments(self, slot: int, words: Sequence[int]) -> None:
        """Replace some consecutive arguments while it is not running."""
        first, self._arguments = self.code.template.item(ops.ARGUMENTS) + slot, self._arguments.copy()
        self._arguments[slot : slot + len(words)] = self.frame[first : first + len(words)] = words

    def rewind(self, chosen: I64) -> None:
        """Let it add the zones of a bitmap to its results. It must be undivided, and not running."""
        self._chosen, self.work = chosen, 0
        kernels.selected(rewind)(self.address, chosen)

    def add_part(self) -> ProgramScan:
        """Return a new part, which has the same arguments and chosen zones."""
        part = self.twin()
        part.is_part, part._chosen, part.frame[ops.CHOSEN] = True, self._chosen, self.frame[ops.CHOSEN]
        self.parts.append(part)
        return part

    def region(self, number: int, *, with_room: bool = False) -> I64:
        """Return the used words of a region, or all."""
        first = ops.REGIONS + ops.REGION_WORDS * number
        n_words = self.frame[first + (ops.ROOM if with_room else ops.USED)]
        if number in self._grown:
            return self._grown[number][:n_words]
        offset = self.code.template[first + ops.ADDRESS]
        return self.frame[offset : offset + n_words]

    def extent(self, number: int) -> int:
        """Return the word `EXTENT` of a region."""
        return int(self.frame[ops.REGIONS + ops.REGION_WORDS * number + ops.EXTENT])

    def set_region(self, number: int, words: I64, n_used: int, extent: int = 0) -> None:
        """Replace a region by a contiguous array."""
        first, self._grown[number] = ops.REGIONS + ops.REGION_WORDS * number, words
        self.frame[first : first + ops.REGION_WORDS] = words.ctypes.data, len(words), n_used, extent

    def resume(self) -> None:
        """Do what the kernel has asked for."""
        frame = self.frame
        if frame[ops.STATUS] == ops.FULL:
            self._grow(int(frame[ops.WANTED_REGION]), int(frame[ops.WANTED_WORDS]))
        else:
            n_calls = WORK.calls
            self.code.handlers[int(frame[ops.PC])](self)
            frame[ops.WORK] += _CALL_WORK + _INTERPRETED_WORK * max(WORK.calls - n_calls, 0)
        frame[ops.STATUS] = ops.READY

    def registers(self) -> list[I64]:
        """Return the target and then the inputs of the instruction that has suspended the scan."""
        instruction, template = self._instruction(), self.code.template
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
        template = self.code.template
        first = template[ops.CODE] + self.frame[ops.PC]
        words: list[int] = template[first : first + template[first + ops.LENGTH]].tolist()
        return words

    def _grow(self, number: int, n_words: int) -> None:
        when_full = self.code.output.when_full.get(number)
        if when_full is not None and when_full(self):
            return
        used, room = self.region(number), len(self.region(number, with_room=True))
        n_words = max(n_words, 2 * room, min(4 * room, _QUICK_GROWTH_MAX))
        self.binding.charge(8 * n_words)
        grown = self.binding.resources.buffers.take(n_words)
        grown[: len(used)] = used
        self.binding.n_bytes -= 8 * room
        self.set_region(number, grown, len(used), self.extent(number))


Steps = Generator[ProgramScan | None, Any, T]
"""Yields each scan that must be run to its end, or None for a pause in other work."""
