"""A compiled read: its scans in their order, and the guards that are checked before they begin."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from operator import itemgetter
from typing import Any, NamedTuple

import msgspec

from crescando.engine import kernels
from crescando.engine.scan.programs.binding import Binding
from crescando.engine.scan.programs.division import merged
from crescando.engine.scan.programs.pages import Page
from crescando.engine.scan.programs.routes import Route
from crescando.engine.scan.programs.scans import Code, Scan, Steps
from crescando.engine.scan.programs.teams import KeySet, Team

Preparation = Callable[[Binding, Team | None], Steps[None]]
"""Adds to the products of an execution."""


class Stage(NamedTuple):
    """A scan. The members of a team can get a sieve for it, if it has `key_sets`."""

    code: Code
    key_sets: Sequence[KeySet]

    def run(self, binding: Binding, team: Team | None) -> Steps[Scan]:
        """Return the finished scan."""
        scan = Scan(self.code, binding)
        if team is not None and self.key_sets:
            yield from team.gather(scan, self.key_sets)
        yield scan
        return (yield from merged(scan)) if scan.parts else scan


class Producer(NamedTuple):
    """A scan that precedes the last. Its products depend only on some `parameters`; None stands for all."""

    stage: Stage
    finish: Callable[[Scan], None]
    parameters: Sequence[int] | None

    def prepare(self, binding: Binding, team: Team | None) -> Steps[None]:
        """Add its products; see `Preparation`."""
        steps = self._produce(binding, team)
        if team is None or self.parameters is None:
            return steps
        values = msgspec.msgpack.encode([binding.parameters[each] for each in self.parameters])
        return team.shared((self.stage.code, values), binding, steps)

    def _produce(self, binding: Binding, team: Team | None) -> Steps[None]:
        self.finish((yield from self.stage.run(binding, team)))


@dataclass(slots=True)
class Program:
    """The code of a shape, for the executions that it `accepts`."""

    preparations: list[Preparation]
    last: Stage
    finish: Callable[[Scan], list[Page]]
    n_bytes: int
    route: Route
    not_null: dict[int, set[int]]
    pinned: dict[int, Any]
    is_for_numpy: bool
    """Whether its tiles have the size that suits the NumPy kernel."""
    _pick: Callable[[tuple[Any, ...]], Any] | None = None
    _encoded: bytes = b""

    def pin(self, parameters: tuple[Any, ...]) -> None:
        """Record the parameters in `pinned`. Their encoding distinguishes the two zeros of a float."""
        if self.pinned:
            self._pick = itemgetter(*self.pinned)
            self._encoded = msgspec.msgpack.encode(self._pick(parameters))

    def accepts(self, binding: Binding, route: Route) -> bool:
        """Return whether the assumptions hold that the code does not check itself."""
        for table, columns in self.not_null.items():
            if columns & binding.states[table].nullable:
                return False
        if self._pick is not None and msgspec.msgpack.encode(self._pick(binding.parameters)) != self._encoded:
            return False
        if self.is_for_numpy and kernels.compiled("programs") is not None:
            return False
        return route.in_place == self.route.in_place and route.restricted == self.route.restricted

    def run(self, binding: Binding, team: Team | None) -> Steps[list[Page]]:
        """Return the result of an execution."""
        for prepare in self.preparations:
            yield from prepare(binding, team)
        return self.finish((yield from self.last.run(binding, team)))
