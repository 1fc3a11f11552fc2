"""Check a recorded run for correct routing, quiescence and correct results.

Each checker returns a description of every violation. `log` is the reference m-seq (see `judge`), called Q in
the papers. The properties and their names follow RB13, Appendix 1 (§9.1.2), and EC11 §4.6. A process is
*correct* if it is alive and was never declared failed.
"""

from collections.abc import Callable, Mapping, Set
from itertools import pairwise

from crescando.compute.statement.shape import decode_call, decode_shapes
from crescando.errors import LostError, OperationError
from crescando.roles.protocol import codec as wire
from crescando.roles.protocol.requests import ReadOutcome, WriteOutcome
from crescando.routing.batch import Message
from crescando.testing.checks.judge import LogEntry, ReferenceLog
from crescando.testing.checks.trace import Trace
from crescando.testing.checks.workload import ModelStep, TableModel, Workload, counts_of, rows_of
from crescando.types import KeyRange, MessageKind, ProcessId

Violations = list[str]


def check_agreement(trace: Trace) -> Violations:
    """Check that all routers learned the same values, in order, with gaps only at snapshots."""
    violations: Violations = []
    chosen: dict[int, bytes] = {}
    for router, learned in trace.learned.items():
        jumps = set(trace.installed.get(router, ()))
        previous = 0
        for instance, batch in learned:
            if instance != previous + 1 and instance - 1 not in jumps:
                violations.append(f"{router} learned instance {instance} after {previous}")
            previous = instance
            value = wire.encode_any(batch)
            if chosen.setdefault(instance, value) != value:
                violations.append(f"{router} learned a conflicting value in instance {instance}")
    return violations


def check_order(trace: Trace, log: ReferenceLog) -> Violations:
    """Check that the log holds only submitted messages (*valid*), in each sender's order (*gap-free*).

    Each must also follow every message that its sender had delivered before submitting it (*submit-ordered*).
    """
    violations: Violations = []
    submitted: dict[tuple[ProcessId, int], tuple[Message, int]] = {}
    for record in trace.submitted:
        for index in range(len(record.batch)):
            message = record.batch.message(index)
            submitted[message.sender, message.number] = (message, record.delivered)
    high: dict[ProcessId, int] = {}
    for entry in log.entries:
        message = entry.message
        submission = submitted.get((message.sender, message.number))
        if submission is None or submission[0] != message:
            violations.append(
                f"valid: {message.sender}:{message.number} is in the log but does not match a submitted "
                "message"
            )
            continue
        if message.number != high.get(message.sender, 0) + 1:
            violations.append(f"gap-free: {message.sender} jumps to {message.number}")
        high[message.sender] = message.number
        if submission[1] >= entry.position:
            violations.append(
                f"submit-ordered: {message.sender}:{message.number} is at position "
                f"{entry.position}, but its sender had delivered {submission[1]} before submitting it"
            )
    return violations


def check_delivery(trace: Trace, log: ReferenceLog, *, correct: set[ProcessId]) -> Violations:
    """Check that processes deliver in log order (*delivery-ordered*), with the expected scopes.

    Only a message's destinations may deliver it (*minimal*), and all correct ones must (*complete*).
    """
    violations: Violations = []
    by_position: dict[int, LogEntry] = {entry.position: entry for entry in log.entries}
    for process, delivered in trace.delivered.items():
        previous = -1
        for record in delivered:
            if record.position <= previous:
                violations.append(f"delivery-ordered: {process} delivers {record.position} after {previous}")
            previous = record.position
            entry = by_position.get(record.position)
            if entry is None:
                violations.append(f"valid: {process} delivers {record.position}, which is not in the log")
                continue
            message, destinations = entry.message, entry.destinations or {}
            if (message.sender, message.number, message.payload) != (
                record.sender,
                record.number,
                record.payload,
            ):
                violations.append(f"valid: {process} delivers the wrong message at {record.position}")
            if process not in destinations:
                violations.append(f"minimal: {process} is not a destination of {record.position}")
            elif tuple(destinations[process]) != tuple(record.scope):
                violations.append(
                    f"scope: {process} has {record.scope} at {record.position}, not {destinations[process]}"
                )
    for process in sorted(correct):
        positions = {record.position for record in trace.delivered.get(process, ())}
        for entry in log.entries:
            if process in (entry.destinations or {}) and entry.position not in positions:
                violations.append(f"complete: {process} never delivers {entry.position}")
    return violations


def check_scopes(log: ReferenceLog) -> Violations:
    """Check that the scopes of each data message are disjoint and cover its ranges."""
    violations: Violations = []
    for entry in log.entries:
        if entry.destinations is None or entry.message.kind is MessageKind.CONFIG:
            continue
        scopes = sorted(part for scope in entry.destinations.values() for part in scope)
        for (_, high), (low, _) in pairwise(scopes):
            if low <= high:
                violations.append(f"scopes of {entry.position} overlap at {low}")
        for low, high in entry.message.ranges:
            reached = low
            for a, b in scopes:
                if a <= reached <= b:
                    reached = b + 1
            if reached <= high:
                violations.append(f"scopes of {entry.position} do not cover {reached}")
    return violations


def check_liveness(trace: Trace, log: ReferenceLog, *, correct: set[ProcessId]) -> Violations:
    """Check that a correct sender's messages are logged (*terminated*) and get an outcome (*quiescent*)."""
    violations: Violations = []
    logged = {(entry.message.sender, entry.message.number) for entry in log.entries}
    for record in trace.submitted:
        sender = record.process
        if sender not in correct:
            continue
        outcomes = trace.stable.get(sender, {})
        for number in range(record.batch.first, record.batch.last + 1):
            if (sender, number) not in logged:
                violations.append(f"terminated: {sender}:{number} is not in the log")
            elif number not in outcomes:
                violations.append(f"quiescence: {sender} never learns the outcome of message {number}")
    return violations


def check_verdicts(trace: Trace, log: ReferenceLog) -> Violations:
    """Check the verdicts that senders received: no void or refused message is acknowledged."""
    violations: Violations = []
    by_number = {(a.message.sender, a.message.number): a for a in log.entries}
    holders: dict[int, set[ProcessId]] = {}
    for process, delivered in trace.delivered.items():
        for record in delivered:
            holders.setdefault(record.position, set()).add(process)
    for sender, outcomes in trace.stable.items():
        for number, verdict in outcomes.items():
            entry = by_number.get((sender, number))
            if entry is None:
                violations.append(f"{sender}:{number} is reported {verdict}, but is not in the log")
            elif verdict == "refused" and entry.destinations is not None:
                violations.append(f"{sender}:{number} is reported refused, but was routed")
            elif verdict == "stable" and entry.destinations is None:
                violations.append(f"{sender}:{number} is acknowledged, but was refused")
            elif verdict == "stable" and entry.destinations:
                missing = [
                    process
                    for process in entry.destinations
                    if process not in holders.get(entry.position, ()) and process not in log.suspected
                ]
                if missing:
                    violations.append(f"{sender}:{number} is acknowledged, but {missing} never delivered it")
    for sender, event in trace.expelled.items():
        for number, verdict in trace.stable.get(sender, {}).items():
            if number > event.learned and verdict == "stable":
                violations.append(f"{sender}:{number} is void, but was acknowledged")
    return violations


def check_outcomes(
    log: ReferenceLog,
    workload: Workload,
    outcomes: Mapping[tuple[ProcessId, int], ReadOutcome | WriteOutcome | Exception],
    steps: Mapping[tuple[ProcessId, int], ModelStep],
) -> tuple[Violations, TableModel]:
    """Check each result against the model, which executes the log serially; also return the final model.

    `outcomes` and `steps` map (client, token) to an operation's result and to its model step.
    """
    violations: Violations = []
    model = TableModel()
    at: dict[int, list[tuple[tuple[ProcessId, int], ReadOutcome | WriteOutcome]]] = {}
    for key, outcome in outcomes.items():
        if not isinstance(outcome, Exception):
            at.setdefault(outcome.position, []).append((key, outcome))
    seen: set[int] = set()
    for entry in log.entries:
        step = step_of(workload, entry)
        if step is None:
            continue
        expected_rows = model.matching(step) if step.is_read else []
        expected_counts = (0, 0) if step.is_read else model.write(step)
        reported = at.get(entry.position, [])
        if len(reported) > 1:
            violations.append(f"{[key for key, _ in reported]} all report position {entry.position}")
        for key, outcome in reported:
            seen.add(entry.position)
            if steps[key] != step:
                violations.append(f"{key} reports position {entry.position}, which holds {step}")
            elif key[0] != entry.message.sender:
                violations.append(
                    f"{key} reports position {entry.position}, which holds a message of "
                    f"{entry.message.sender}"
                )
            elif isinstance(outcome, ReadOutcome):
                if rows_of(outcome) != expected_rows:
                    violations.append(
                        f"{key} {step} at {entry.position} returns {rows_of(outcome)}, not {expected_rows}"
                    )
            elif counts_of(outcome) != expected_counts:
                violations.append(
                    f"{key} {step} at {entry.position} counts {counts_of(outcome)}, not {expected_counts}"
                )
    for missing in at.keys() - seen:
        violations.append(f"an outcome names position {missing}, where the log has no operation")
    return violations, model


def check_acknowledgements(
    trace: Trace,
    log: ReferenceLog,
    *,
    numbers: Mapping[tuple[ProcessId, int], int],
    stable: Set[tuple[ProcessId, int]],
    outcomes: Mapping[tuple[ProcessId, int], ReadOutcome | WriteOutcome | Exception],
    held: Callable[[int, ProcessId], tuple[KeyRange, ...]],
) -> Violations:
    """Check the status that clients reported for each operation against the log.

    - Reported stable: it is in the log, and every destination of a write delivered it or is suspected.
    - A write failed with ``applied="no"``: it was refused or is not in the log.
    - Failed with ``applied="yes"``: it is in the log and was routed.
    - A write failed with `LostError`: for some part of its scopes, no unsuspected holder delivered it.

    `numbers` maps (client, the client's token for an operation) to its message number. `held` returns the
    ranges that a process owns or is receiving at a position.
    """
    violations: Violations = []
    by_number = {(a.message.sender, a.message.number): a for a in log.entries}
    holders: dict[int, set[ProcessId]] = {}
    for process, delivered in trace.delivered.items():
        for record in delivered:
            holders.setdefault(record.position, set()).add(process)
    for key, number in numbers.items():
        entry = by_number.get((key[0], number))
        outcome = outcomes.get(key)
        if key in stable:
            if entry is None or entry.destinations is None:
                violations.append(f"{key} is reported stable, but is not in the log or was refused")
            elif entry.message.kind is MessageKind.WRITE:
                missing = entry.destinations.keys() - holders.get(entry.position, set())
                if missing - log.suspected.keys():
                    violations.append(f"{key} is reported stable, but {missing} never delivered it")
        if isinstance(outcome, OperationError):
            violations += check_applied(key, outcome, entry)
        if entry is None or entry.destinations is None or not isinstance(outcome, LostError):
            continue
        is_write = entry.message.kind is MessageKind.WRITE
        if is_write and not _is_lost(entry, holders, held, log.suspected.keys()):
            violations.append(f"{key} is reported lost, but all of its ranges were delivered")
    return violations


def check_applied(key: tuple[ProcessId, int], error: OperationError, entry: LogEntry | None) -> Violations:
    """Check an error's `applied` field against the operation's log entry, which is None if it has none."""
    if entry is None or entry.destinations is None:
        return (
            [f"{key} failed with {error!r}, but is not in the log or was refused"]
            if error.applied == "yes"
            else []
        )
    if error.applied == "no" and entry.message.kind is MessageKind.WRITE:
        return [f"{key} failed with {error!r}, but was routed"]
    return []


def _is_lost(
    entry: LogEntry,
    holders: Mapping[int, Set[ProcessId]],
    held: Callable[[int, ProcessId], tuple[KeyRange, ...]],
    suspected: Set[ProcessId],
) -> bool:
    """Return whether some part of a write's scopes reached no unsuspected holder."""
    destinations = entry.destinations or {}
    # A suspected process may have delivered the write without confirming it.
    delivered = destinations.keys() & holders.get(entry.position, set()) - suspected
    covered = sorted(key_range for process in delivered for key_range in held(entry.position, process))
    for scope in destinations.values():
        for low, high in scope:
            reached = low
            for a, b in covered:
                if a <= reached <= b:
                    reached = b + 1
            if reached <= high:
                return True
    return False


def step_of(workload: Workload, entry: LogEntry) -> ModelStep | None:
    """Return the model step of a log entry, or None if it does not concern the workload's rows."""
    message = entry.message
    load_step = workload.load_steps.get((message.sender, message.number))
    if load_step is not None or entry.destinations is None or message.kind is MessageKind.CONFIG:
        return load_step
    if decode_call(message.payload).shape < 0:
        return None
    calls, bodies = decode_call(entry.message.payload).steps, decode_shapes(entry.shared)
    return workload.interpret_all([(bodies[call.shape], call.parameters) for call in calls])
