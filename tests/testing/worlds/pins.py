"""Simulate pins in an `ElasticCluster`, read while ranges move and processes fail.

Clients pin the table with short leases, and read any range from any storage process at any time.

Invariants:

- Every process returns the model's rows at the pin's position, regardless of later writes.
- No process serves a pin after its lease has expired.
- Each process reports the ranges that it owned at the pin's position.
"""

import random
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from crescando.compute.statement.shape import encode_parameters
from crescando.roles.client.core import Client
from crescando.roles.client.tracking.records import Completion
from crescando.roles.protocol.messages import PinReply, PinRequest
from crescando.roles.protocol.pins import (
    FetchPinned,
    HoldingRequest,
    PinCommand,
    PinFault,
    PinHeld,
    PinHolding,
    PinId,
    PinnedRows,
    ReleasePin,
    RenewPin,
)
from crescando.routing.control import Pin
from crescando.testing.checks.checkers import Violations, step_of
from crescando.testing.checks.samples import rows_in
from crescando.testing.checks.workload import Row, TableModel
from crescando.testing.simulation.elastic import ElasticCluster
from crescando.testing.simulation.run import SPAN_S, Reference
from crescando.types import KeyRange, MessageKind, ProcessId

LEASES_S = (0.4, 1.5, 4.0)
"""Short enough that some pins expire during the run."""

NEVER_S = float("inf")


@dataclass(slots=True)
class PinScript:
    """One pin, as the clients know it.

    Attributes
    ----------
    token : int
        The token of its `Pin` message.
    until_s : float
        The time by which it has expired on all processes that confirmed it; infinite if unknown.
    """

    pin: PinId
    lease_s: float
    token: int
    until_s: float = NEVER_S
    holdings: dict[ProcessId, PinHolding] = field(default_factory=dict)
    is_released: bool = False


@dataclass(frozen=True, slots=True)
class PendingRequest:
    """A pin request in flight."""

    script: PinScript
    process: ProcessId
    question: PinCommand
    sent_s: float
    rows: tuple[Row, ...] = ()
    """The rows of the earlier pages of the same fetch."""


@dataclass(frozen=True, slots=True)
class FetchedRows:
    """The rows that a process returned for one range of a pin."""

    pin: PinId
    process: ProcessId
    key_range: KeyRange
    rows: tuple[Row, ...]


class PinningCluster(ElasticCluster):
    """An `ElasticCluster` whose clients create, read, renew and release pins."""

    def __init__(self, seed: int, **options: Any) -> None:
        self.pins: list[PinScript] = []
        self.fetched: list[FetchedRows] = []
        self._late: list[tuple[ProcessId, str]] = []
        self._requests: dict[tuple[ProcessId, int], PendingRequest] = {}
        self._pin_rng = random.Random(f"{seed}/pinning")
        super().__init__(seed, **options)
        when_s = 0.3
        while when_s < SPAN_S:
            self.time.call_at(when_s, self._pin)
            when_s += self._pin_rng.expovariate(2.0)
        when_s = 0.4
        while when_s < SPAN_S + 2.0:
            self.time.call_at(when_s, self._use_random_pin)
            when_s += self._pin_rng.expovariate(25.0)

    # Client actions.

    def _random_client(self) -> Client | None:
        clients = self.alive("client")
        return self.clients[self._pin_rng.choice(clients)].core if clients else None

    def _pin(self) -> None:
        core = self._random_client()
        if core is None or core.is_closed:
            return
        script, lease_s = self.clients[core.me], self._pin_rng.choice(LEASES_S)
        # Surround the pin with operations, which sometimes execute in the same cycle.
        self.burst(script, 3)
        token = script.next_token
        number = self.configure(script, Pin((self.workload.schema.id,), lease_s))
        if number is not None:
            self.pins.append(PinScript(PinId(core.me, number), lease_s, token))
            self.count("pins")
        self.burst(script, 6)

    def _use_random_pin(self) -> None:
        core, rng = self._random_client(), self._pin_rng
        if core is None or not core.reachable or not self.pins:
            return
        script = rng.choice(self.pins[-6:])
        process = rng.choice(sorted(core.reachable))
        holding = script.holdings.get(process)
        roll = rng.random()
        if holding is None or not holding.ranges:
            question: PinCommand = HoldingRequest(script.pin)
        elif roll < 0.05 and not script.is_released:
            question = RenewPin(script.pin, rng.choice(LEASES_S))
            # The expiry now depends on whether and when the renewal arrives.
            script.until_s = NEVER_S
        elif roll < 0.1:
            script.is_released = True
            question = ReleasePin(script.pin)
        else:
            question = self._fetch(script, rng.choice(holding.ranges))
        self._send(core, PendingRequest(script, process, question, self.time.now_s()))

    def _fetch(self, script: PinScript, key_range: KeyRange) -> FetchPinned:
        rng = self._pin_rng
        shape = self.workload.shapes["read_all"]
        low = key_range.low if rng.random() < 0.6 else rng.randint(key_range.low, key_range.high)
        n_strips = min(rng.choice((1, 3)), key_range.high - low + 1)
        encoded = shape.encode(), encode_parameters(shape, ())
        return FetchPinned(script.pin, *encoded, KeyRange(low, key_range.high), n_strips, 0, 0)

    def _send(self, core: Client, request: PendingRequest) -> None:
        script = self.clients[core.me]
        token, script.next_token = script.next_token, script.next_token + 1
        self._requests[core.me, token] = request
        core.send_request(token, request.process, partial(PinRequest, question=request.question))
        self.nodes[core.me].pump.schedule_turn()

    def observe_completion(self, core: Client, completion: Completion) -> None:
        for script in self.pins:
            # Every process that has delivered the pin started its lease before now.
            if (script.pin.client, script.token) == (core.me, completion.token) and not completion.error:
                script.until_s = min(script.until_s, self.time.now_s() + script.lease_s)
        request = self._requests.pop((core.me, completion.token), None)
        if request is not None and isinstance(completion.outcome, PinReply):
            self._on_answer(core, request, completion.outcome)

    def _on_answer(self, core: Client, request: PendingRequest, answered: PinReply) -> None:
        script, answer = request.script, answered.answer
        if isinstance(answer, PinFault):
            self.count(f"pin_{answer.kind}")
            return
        if request.sent_s >= script.until_s and not isinstance(request.question, RenewPin):
            text = f"{request.process} serves a read from {script.pin} at {request.sent_s:.3f} s"
            self._late.append((request.process, text))
        if isinstance(answer, PinHeld):
            script.holdings.setdefault(request.process, answer.holding)
        elif isinstance(answer, PinnedRows) and isinstance(request.question, FetchPinned):
            columns = (column.values.tolist() for column in answer.columns)
            rows = (*request.rows, *zip(*columns, strict=True))
            question = request.question
            if answer.strip < question.n_strips:
                parts = question.pin, question.shape, question.parameters, question.key_range
                further = FetchPinned(*parts, question.n_strips, answer.strip, answer.offset)
                if request.process in core.reachable:
                    self._send(
                        core, PendingRequest(script, request.process, further, self.time.now_s(), rows)
                    )
                return
            self.count("pins_seen")
            self.fetched.append(
                FetchedRows(script.pin, request.process, question.key_range, tuple(sorted(rows)))
            )

    def late_answers(self, reference: Reference) -> list[str]:
        """Describe the reads of expired pins that were served by processes never declared failed."""
        return [text for process, text in self._late if process not in reference.log.suspected]


def check_pins(world: PinningCluster, reference: Reference) -> Violations:
    """Check pinned reads against the model at the pin's position, and that all pins are released."""
    violations: Violations = [
        f"pins: {late}, although its lease had expired" for late in world.late_answers(reference)
    ]
    wanted: dict[PinId, list[FetchedRows]] = {}
    for seen in world.fetched:
        wanted.setdefault(seen.pin, []).append(seen)
    scripts = {script.pin: script for script in world.pins}
    model = TableModel()
    for entry in reference.log.entries:
        pin = PinId(entry.message.sender, entry.message.number)
        script = scripts.get(pin)
        if script is not None:
            violations += _check_holdings(script, entry.position, reference)
            for seen in wanted.pop(pin, ()):
                expected = rows_in(model, world.workload, (seen.key_range,))
                if seen.rows != expected:
                    violations.append(f"pins: {seen.process} returns {seen.rows} from {pin}, not {expected}")
        if entry.destinations is not None and entry.message.kind is MessageKind.WRITE:
            step = step_of(world.workload, entry)
            if step is not None:
                model.write(step)
    violations += [
        f"pins: {pin} is not in the log, but {seen[0].process} returns rows from it"
        for pin, seen in wanted.items()
    ]
    for process, core in world.storages().items():
        if process in reference.correct and len(core.pins):
            violations.append(f"pins: {process} never releases {len(core.pins)} pins")
        engine = world.nodes[process].engine
        if process in reference.correct and engine is not None and engine.statistics()["pinned_bytes"]:
            violations.append(f"pins: {process} retains rows that no pin refers to")
    return violations


def _check_holdings(script: PinScript, position: int, reference: Reference) -> Violations:
    violations: Violations = []
    config = reference.timeline.at(position)
    for process, holding in script.holdings.items():
        if holding.position != position:
            violations.append(f"pins: {process} has {script.pin} at {holding.position}, not at {position}")
        if holding.ranges != config.owned_arcs(process):
            violations.append(f"pins: {process} reports that it owned {holding.ranges} at {position}")
    return violations
