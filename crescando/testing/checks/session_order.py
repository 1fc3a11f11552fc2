"""Check that a repeated sequential read is not affected by the later writes of its session.

The checker knows nothing of the client's rules. It compares the model's answer before and after each write.
"""

from collections.abc import Mapping

from crescando.roles.protocol.requests import ReadOutcome
from crescando.testing.checks.checkers import Violations, step_of
from crescando.testing.checks.isolation import Key, Outcome
from crescando.testing.checks.judge import ReferenceLog
from crescando.testing.checks.workload import ModelStep, TableModel, Workload


def check_session_order(
    log: ReferenceLog,
    workload: Workload,
    outcomes: Mapping[Key, Outcome],
    steps: Mapping[Key, ModelStep],
    numbers: Mapping[Key, int],
) -> Violations:
    """Check the `outcomes` of logged operations; `numbers` maps each to its last message number."""
    violations: Violations = []
    tokens = {(client, number): token for (client, token), number in numbers.items()}
    reads = {key: each.position for key, each in outcomes.items() if isinstance(each, ReadOutcome)}
    model = TableModel()
    for entry in log.entries:
        write = step_of(workload, entry)
        if write is None or write.is_read:
            continue
        client = entry.message.sender
        token = tokens.get((client, entry.message.number), 0)
        overtaken = [
            key for key, at in reads.items() if at > entry.position and (client, 0) < key < (client, token)
        ]
        before = {key: model.matching(steps[key]) for key in overtaken}
        model.write(write)
        violations += [
            f"session order: {key} {steps[key]} at {reads[key]} sees its later {write} at {entry.position}"
            for key, rows in before.items()
            if model.matching(steps[key]) != rows
        ]
    return violations
