"""A compiled read: its scans in their order, and the guards that are checked before they begin."""

from collections.abc import Callable, Collection
from operator import itemgetter
from typing import Any, NamedTuple

import msgspec

from crescando.compute import kernels
from crescando.engine.scan.programs.binding import Binding
from crescando.engine.scan.programs.division import merged
from crescando.engine.scan.programs.pages import Page
from crescando.engine.scan.programs.routes import Route
from crescando.engine.scan.programs.scans import Code, ProgramScan, Steps

ScanRunner = Callable[[Binding], Steps[ProgramScan]]
"""Runs a scan to its end."""

Preparation = Callable[[Binding], Steps[None]]
"""Adds to the products of an execution."""


def finished(code: Code, binding: Binding) -> Steps[ProgramScan]:
    """Run a scan to its end."""
    yield (scan := ProgramScan(code, binding))
    return (yield from merged(scan)) if scan.parts else scan


def produce(run: ScanRunner, finish: Callable[[ProgramScan], None], binding: Binding) -> Steps[None]:
    """Run a scan that precedes the last, and let `finish` add its products."""
    finish((yield from run(binding)))


class ScanStage(NamedTuple):
    """A scan of a relation. Unless it `is_stored`, it reads the rows or groups of an earlier scan.

    An index on one of its `joined_columns` can narrow it.
    """

    code: Code
    relation: int
    is_stored: bool
    joined_columns: list[int]


class Program(msgspec.Struct):
    """The code of a shape, for the executions that it `accepts`."""

    preparations: list[Preparation]
    last: Code
    run_last: Callable[[Binding], Steps[list[list[Page]]]]
    """Runs the last scan, and builds the pages."""
    can_keep: bool
    """Whether one of its scans can keep results; see `reuse`."""
    stages: list[ScanStage]
    """All its scans in their order, for EXPLAIN."""
    n_bytes: int
    route: Route
    not_null: dict[int, set[int]]
    pinned: dict[int, Any]
    equal: Collection[tuple[int, int]]
    """Pairs of parameters that it assumes to be equal."""
    differing: frozenset[int] | None
    """The parameters in which the members of its team may differ; None if it is for one read."""
    is_for_numpy: bool
    """Whether its tiles have the size that suits the NumPy kernel."""
    has_sink: bool
    has_passes: bool
    """Whether its last scan keeps only the rows of one pass; see `groups`."""
    _pick: Callable[[tuple[Any, ...]], Any] | None = None
    _encoded: bytes = b""

    def pin(self, parameters: tuple[Any, ...]) -> None:
        """Record the parameters in `pinned`. Their encoding distinguishes the two zeros of a float."""
        if self.pinned:
            self._pick = itemgetter(*self.pinned)
            self._encoded = msgspec.msgpack.encode(self._pick(parameters))

    def accepts(self, binding: Binding, route: Route) -> bool:
        """Return whether the assumptions hold that the code does not check itself."""
        if (
            binding.members
            if self.differing is None
            else not (binding.members and binding.differing <= self.differing)
        ):
            return False
        if self.has_passes != (binding.n_passes > 1) or self.has_sink != (binding.request.sink is not None):
            return False
        for table, columns in self.not_null.items():
            if columns & binding.states[table].nullable:
                return False
        if self._pick is not None and msgspec.msgpack.encode(self._pick(binding.parameters)) != self._encoded:
            return False
        for first, second in self.equal:
            if repr(binding.parameters[first]) != repr(binding.parameters[second]):
                return False
        if self.is_for_numpy and kernels.compiled("programs") is not None:
            return False
        return route.in_place == self.route.in_place and route.restricted == self.route.restricted

    def run(self, binding: Binding) -> Steps[list[list[Page]]]:
        """Return the pages of an execution's read, or those of each member of its team."""
        for prepare in self.preparations:
            yield from prepare(binding)
        return (yield from self.run_last(binding))
