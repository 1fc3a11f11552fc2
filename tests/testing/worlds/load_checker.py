"""A reference implementation of bulk loads, computed from the log without the production logic.

It translates each load's commit into one step of the workload's model, which publishes all rows of the
winning attempts at one position. Every checker that uses the model therefore covers loads too.
"""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from crescando.compute.statement.load_steps import LoadCount
from crescando.compute.statement.shape import decode_call
from crescando.errors import RemoteProtocolError
from crescando.roles.protocol.loads import decode_chunk
from crescando.roles.protocol.requests import WriteOutcome
from crescando.routing.control import (
    AbortLoad,
    BeginLoad,
    CloseLoad,
    CommitLoad,
    ExpireLoad,
    PublishLoad,
    RenewLoad,
    SealLoad,
)
from crescando.routing.rubberband.messages import decode_message
from crescando.testing.checks.checkers import step_of
from crescando.testing.checks.judge import LogEntry, ReferenceLog
from crescando.testing.checks.workload import ModelStep, Row, TableModel, Workload
from crescando.types import LoadId, MessageKind, ProcessId

Key = tuple[ProcessId, int]

LoadToken = tuple[Key, str]
"""A client and token, and the kind of load message that it was used for."""


@dataclass(frozen=True, slots=True)
class ClientRecord:
    """What the clients staged and received.

    Attributes
    ----------
    rows : mapping
        The rows of each chunk, by digest.
    outcomes : mapping
        The outcomes that are not None.
    """

    rows: Mapping[bytes, tuple[Row, ...]]
    outcomes: Mapping[LoadToken, WriteOutcome | Exception]


@dataclass(slots=True)
class _OpenLoad:
    number: int
    job: str
    epoch: int
    write: str
    renewals: int = 0
    is_closed: bool = False
    chunks: dict[tuple[int, int, int], tuple[Row, ...]] = field(default_factory=dict)
    sealed: tuple[Row, ...] | None = None

    def rows(self, winners: Any) -> tuple[Row, ...]:
        """Return the rows of the winning attempts, ordered by partition and chunk."""
        wins = {(winner.partition, winner.attempt) for winner in winners}
        return tuple(row for key in sorted(self.chunks) if key[:2] in wins for row in self.chunks[key])


class _LoadReplay:
    def __init__(self, table: int, record: ClientRecord) -> None:
        self.table = table
        self.record = record
        self.open: dict[LoadId, _OpenLoad] = {}
        self.committed: dict[str, int] = {}
        self.steps: dict[Key, ModelStep] = {}
        self.violations: list[str] = []
        self.counted: Counter[str] = Counter()
        self.n_begun = 0

    def take(self, entry: LogEntry) -> None:
        """Process the next log entry."""
        message = entry.message
        if entry.destinations is None:
            return
        if message.kind is not MessageKind.CONFIG:
            self._take_chunk(entry)
            return
        try:
            body = decode_message(message.payload)
        except RemoteProtocolError:
            return
        if not entry.destinations:
            return
        at = LoadId(message.sender, message.number)
        match body:
            case BeginLoad():
                self._begin(at, body)
            case RenewLoad(load):
                self._require_open(load, "renewed").renewals += 1
            case CloseLoad(load):
                self._require_open(load, "closed").is_closed = True
            case AbortLoad(load) | ExpireLoad(load):
                self._require_open(load, "ended")
                self._drop(load, at)
                self.counted["loads_expired" if isinstance(body, ExpireLoad) else "loads_aborted"] += 1
            case CommitLoad() | SealLoad() | PublishLoad():
                self._end(at, body, entry)

    def _require_open(self, load: LoadId, what: str) -> _OpenLoad:
        state = self.open.get(load)
        if state is None:
            self.violations.append(f"loads: {load} is {what} though it is not open")
            state = _OpenLoad(-1, "", 0, "")
        return state

    def _take_chunk(self, entry: LogEntry) -> None:
        call = decode_call(entry.message.payload)
        if call.shape >= 0 or entry.message.kind is MessageKind.READ:
            return
        chunk = decode_chunk(call.parameters)
        load = self.open.get(chunk.load)
        if load is None or load.is_closed:
            return
        key = chunk.partition, chunk.attempt, chunk.chunk
        load.chunks.setdefault(key, self.record.rows[chunk.digest])
        self.counted["chunks"] += 1

    def _begin(self, at: LoadId, body: BeginLoad) -> None:
        if self.committed.get(body.job, -1) >= body.epoch:
            return
        for load, known in list(self.open.items()):
            if known.job == body.job and known.epoch <= body.epoch:
                self._drop(load, at)
        self.n_begun += 1
        write = body.rule if body.write == "insert" else body.write
        self.open[at] = _OpenLoad(self.n_begun, body.job, body.epoch, write)

    def _drop(self, load: LoadId, at: LoadId) -> None:
        known = self.open.pop(load, None)
        if known is not None and known.sealed is not None:
            self.steps[at] = ModelStep("load_unseal", (known.number,))

    def _end(self, at: LoadId, body: CommitLoad | SealLoad | PublishLoad, entry: LogEntry) -> None:
        if self.committed.get(body.job, -1) >= body.epoch:
            self.counted["repeats"] += 1
            if body.load in self.open:
                self._drop(body.load, at)
            return
        load = self._require_open(body.load, "shown")
        if isinstance(body, SealLoad):
            load.sealed = load.rows(body.winners)
            self.steps[at] = _step("load_seal", load, load.sealed)
            return
        if isinstance(body, CommitLoad):
            rows = load.rows(body.winners)
            n_wanted = sum(winner.n_rows for winner in body.winners)
            if n_wanted != len(rows):
                self.violations.append(
                    f"loads: {body.load} must publish {n_wanted} rows, but the log has {len(rows)}"
                )
            self.steps[at] = _step(f"load_{load.write}", load, rows)
        else:
            self.steps[at] = _step("load_publish", load, load.sealed or ())
        self.counted["shown"] += 1
        self.open.pop(body.load, None)
        self.committed[load.job] = load.epoch
        for other, known in list(self.open.items()):
            if known.job == load.job and known.epoch <= load.epoch:
                # A message has only one step, hence the dummy key. Such a load is never sealed here, because
                # its successor's start already ended it.
                self._drop(other, LoadId(other.sender, -other.number))


def _step(name: str, load: _OpenLoad, rows: tuple[Row, ...]) -> ModelStep:
    flat = [number for column in zip(*rows, strict=True) for number in column] if rows else []
    return ModelStep(name, (load.number, *flat))


def read_loads(
    log: ReferenceLog, table: int, record: ClientRecord
) -> tuple[dict[Key, ModelStep], list[str], Counter[str]]:
    """Return the model steps of the loads in a log, the violations found, and counters."""
    reader = _LoadReplay(table, record)
    for entry in log.entries:
        reader.take(entry)
    return dict(reader.steps), reader.violations, reader.counted


def check_counts(
    log: ReferenceLog, workload: Workload, outcomes: Mapping[LoadToken, WriteOutcome | Exception]
) -> list[str]:
    """Check the row counts reported for each load against the model at its position."""
    violations, expected, model = [], {}, TableModel()
    for entry in log.entries:
        step = step_of(workload, entry)
        if step is not None and not step.is_read:
            counts = model.write(step)
            if step.name.startswith("load_"):
                expected[entry.position] = counts
    for (key, what), outcome in outcomes.items():
        if what != "end" or not isinstance(outcome, WriteOutcome):
            continue
        wanted = expected.get(outcome.position)
        # The outcome also counts the discarded rows of the job's other loads.
        counted = [count for count in outcome.counts if count.step != LoadCount.DISCARDED]
        counts = sum(each.affected for each in counted), sum(each.rejected for each in counted)
        if wanted is None:
            violations.append(f"loads: {key} reports that a load ended at {outcome.position}, but none did")
        elif counts != wanted:
            violations.append(f"loads: {key} at {outcome.position} reports {counts}, not {wanted}")
    return violations
