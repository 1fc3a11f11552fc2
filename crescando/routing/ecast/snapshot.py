"""Serialise a router's state for a router that is too far behind to catch up from the log.

A snapshot holds the Configs in use, each sender's last appended number, and the unstable instances. The
receiver recomputes their deliveries, because routing is deterministic.
"""

import msgspec
import numpy as np

from crescando.routing.base import Config, Refusal, Routes, destset
from crescando.routing.batch import Submission
from crescando.routing.ecast.mseq import Departure, MessageRun, MSeq
from crescando.routing.ecast.stability import SendWindow, entry_of
from crescando.routing.roster import Roster
from crescando.types import Position, ProcessId


class RunState(msgspec.Struct, frozen=True, array_like=True):
    """A serialised `MessageRun`; `submission` and `config` index the entry's and the snapshot's tuples.

    `refusal` is the reason why a configuration message was refused, or empty. It cannot be recomputed with
    `destset`, because a plug-in may have failed in `apply`.
    """

    base: int
    submission: int
    start: int
    stop: int
    config: int
    refusal: str = ""


class EntryState(msgspec.Struct, frozen=True, array_like=True):
    """An unstable instance and the state of its confirmations."""

    instance: int
    submissions: tuple[Submission, ...]
    runs: tuple[RunState, ...]
    awaited: tuple[ProcessId, ...]
    confirmed: tuple[ProcessId, ...]


class RouterSnapshot(msgspec.Struct, frozen=True, array_like=True, tag="router-snapshot"):
    """The serialised `MSeq` and `SendWindow` of a router. The current Config is ``configs[0]``."""

    configs: tuple[bytes, ...]
    position: int
    learned: tuple[tuple[ProcessId, int], ...]
    departed: tuple[tuple[ProcessId, int, int], ...]
    refused: tuple[tuple[ProcessId, int, str], ...]
    lost: tuple[tuple[ProcessId, int], ...]
    trimmed: tuple[tuple[ProcessId, int], ...]
    entries: tuple[EntryState, ...]
    roster: Roster | None = None
    written: int = 0
    """The last instance that may have changed rows; only the router of a node tracks it."""
    has_moved: bool = True
    """As in `roles.protocol.discovery.Layout`; likewise."""


def take_snapshot[C: Config](mseq: MSeq[C], window: SendWindow[C]) -> RouterSnapshot:
    codes: dict[int, int] = {id(mseq.config): 0}
    configs = [mseq.config.encode()]
    entries = []
    for instance in sorted(window.entries):
        entry = window.entries[instance]
        # Runs of one submission must share it after restoring too, or its size would be counted repeatedly.
        submissions = list({id(run.submission): run.submission for run in entry.runs}.values())
        indices = {id(submission): index for index, submission in enumerate(submissions)}
        runs = []
        for run in entry.runs:
            if id(run.config) not in codes:
                codes[id(run.config)] = len(configs)
                configs.append(run.config.encode())
            index, config = indices[id(run.submission)], codes[id(run.config)]
            runs.append(RunState(run.base, index, run.start, run.stop, config, _refusal(run)))
        awaited, confirmed = tuple(sorted(entry.awaited)), tuple(sorted(entry.confirmed))
        entries.append(EntryState(instance, tuple(submissions), tuple(runs), awaited, confirmed))
    return RouterSnapshot(
        configs=tuple(configs),
        position=mseq.position,
        learned=tuple(mseq.learned.items()),
        departed=tuple((p, d.position, d.learned) for p, d in mseq.departed.items()),
        refused=tuple(
            (p, n, reason) for p, known in mseq.refused.items() for n, reason in sorted(known.items())
        ),
        lost=tuple((p, n) for p, numbers in window.lost.items() for n in sorted(numbers)),
        trimmed=tuple((p, box.trimmed) for p, box in window.outboxes.items()),
        entries=tuple(entries),
        roster=mseq.roster,
    )


def restore[C: Config](
    snapshot: RouterSnapshot, config_type: type[C], window: SendWindow[C] | None = None
) -> tuple[MSeq[C], SendWindow[C]]:
    """Reverse `take_snapshot`. If `window` is given, it must be empty and is filled."""
    configs = [config_type.decode(data) for data in snapshot.configs]
    mseq: MSeq[C] = MSeq(
        config=configs[0],
        position=Position(snapshot.position),
        learned=dict(snapshot.learned),
        departed={p: Departure(at, learned) for p, at, learned in snapshot.departed},
        roster=snapshot.roster,
    )
    for process, number, reason in snapshot.refused:
        mseq.refused.setdefault(process, {})[number] = reason
    window = window if window is not None else SendWindow()
    for process, number in snapshot.lost:
        window.lost.setdefault(process, set()).add(number)
    for process, trimmed in snapshot.trimmed:
        window.outbox(process).trimmed = trimmed
    for state in snapshot.entries:
        runs = [_run(run, state.submissions[run.submission], configs[run.config]) for run in state.runs]
        entry = entry_of(state.instance, runs, set())
        entry.restore(set(state.awaited), set(state.confirmed))
        window.add(entry)
    return mseq, window


def _run[C: Config](state: RunState, submission: Submission, config: C) -> MessageRun[C]:
    run = MessageRun(state.base, submission, state.start, state.stop, config)
    if not run.is_config:
        return run
    target = Refusal(state.refusal) if state.refusal else destset(config, submission.message(state.start))
    routes = Routes(np.zeros(1, np.int64), (target,))
    return MessageRun(state.base, submission, state.start, state.stop, config, routes)


def _refusal[C: Config](run: MessageRun[C]) -> str:
    if not run.is_config:
        return ""
    target = run.routes.routes[0]
    return target.reason if isinstance(target, Refusal) else ""
