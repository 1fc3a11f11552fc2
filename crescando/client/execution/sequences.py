"""Read, advance and set sequences by their stored names. None of this belongs to a transaction."""

from contextlib import suppress
from functools import partial

import numpy as np

from crescando.catalog.sequences import Sequence, find_sequence
from crescando.client.execution.backend import Backend
from crescando.client.execution.current_values import CurrentValues
from crescando.client.futures.promise import resolve
from crescando.client.futures.waiting import Steps
from crescando.common.threads import Future
from crescando.errors import RefusedError, StatementError
from crescando.roles.protocol.requests import SchemaChanged

_POLL_S = 0.02


def missing_sequence(name: str, *, is_table: bool) -> StatementError:
    """Return the error for a name that is not that of a sequence."""
    if is_table:
        return StatementError(f'"{name}" is not a sequence', sqlstate="42809")
    return StatementError(f'relation "{name:.200}" does not exist', sqlstate="42P01")


def current_sequence(
    backend: Backend, name: str, session: CurrentValues | None = None, *, waits: bool
) -> Steps[Sequence]:
    """Fetch a sequence. A caller that changes it `waits` for DDL, which may be replacing its counter."""
    while True:
        yield (fetched := backend.catalog.refresh())
        if (sequence := find_sequence(fetched.result(), name)) is None:
            raise missing_sequence(name, is_table=name in fetched.result())
        if not (waits and sequence.host.blocks_writes):
            return sequence
        if session is not None and session.await_unlocked is not None:
            yield from session.await_unlocked(sequence.host)
        else:
            backend.call_later(_POLL_S, partial(resolve, over := Future[None](), None))
            yield over


def state_of(backend: Backend, sequence: Sequence) -> Steps[tuple[int, bool]]:
    """Return ``last_value`` and ``is_called``."""
    yield (fetched := backend.sequences.counter_states())
    return sequence.state(fetched.result())


def next_values(
    backend: Backend, name: str, n: int, session: CurrentValues | None = None, *, waits: bool = True
) -> Steps[tuple[Sequence, list[int]]]:
    """Take `n` values."""
    sequence, values = find_sequence(backend.catalog.tables, name), list[int]()
    while True:
        if sequence is None or sequence.host.blocks_writes:
            sequence = yield from current_sequence(backend, name, session, waits=waits)
        with suppress(SchemaChanged):
            while n_wanted := n - len(values):
                if sequence.options.cycles:  # One request cannot wrap around.
                    step = sequence.options.step
                    room = (sequence.bounds[step > 0] - values[-1]) // step if values else 0
                    n_wanted = max(1, min(n_wanted, room))
                yield (taken := backend.sequences.take_values(*sequence, n_wanted, None, is_exact=True))
                values += taken.result()
            return sequence, values
        sequence = None


def values_in_turn(
    backend: Backend, calls: list[tuple[str, int]], session: CurrentValues | None, *, waits: bool
) -> Steps[list[list[int]]]:
    """Return the values of each call, which is a sequence's name and a number of rows.

    As in PostgreSQL, the calls of one sequence take turns: two calls for two rows get 1, 3 and 2, 4.
    """
    taken: list[list[int]] = [[] for _ in calls]
    for name in dict.fromkeys(name for name, _ in calls):
        counts = {at: n_rows for at, (each, n_rows) in enumerate(calls) if each == name}
        sequence, values = yield from next_values(backend, name, sum(counts.values()), session, waits=waits)
        if session and values:
            session.record(*sequence, values[-1])
        rows = np.concatenate([np.arange(n_rows) for n_rows in counts.values()])
        callers = np.repeat(list(counts), list(counts.values()))[np.argsort(rows, kind="stable")]
        for at in counts:
            taken[at] = np.array(values, np.int64)[callers == at].tolist()
    return taken


def set_value(
    backend: Backend, name: str, value: int, is_called: bool, session: CurrentValues | None = None
) -> Steps[Sequence]:
    """Make a sequence continue after `value`, or with it unless `is_called`."""
    sequence = yield from current_sequence(backend, name, session, waits=True)
    while True:
        low, high = sequence.bounds
        if not low <= value <= high:
            message = (
                f'setval: value {value} is out of bounds for sequence "{sequence.local_name}" ({low}..{high})'
            )
            raise StatementError(message, sqlstate="22003")
        version = sequence.host.version if sequence.host.origin < 0 else 0
        yield (done := backend.sequences.set_last_value(*sequence.key, value, is_called, version))
        tried = sequence
        if isinstance(done.exception(), RefusedError):  # DDL may have come first.
            sequence = yield from current_sequence(backend, name, session, waits=True)
        if sequence == tried:
            done.result()
            return sequence
