"""Conformance tests for routing plug-ins, run on random messages.

The Config receives only what routers admit: joins, and consecutively numbered messages from members.
It never receives a message from a process that was declared failed.

==================  ====================================================================
Rule                Violation
==================  ====================================================================
determinism         Equal calls return different results.
second process      Results differ in another interpreter with another hash seed.
immutability        A method call changes the Config's encoding.
prefix              A Config routes differently once a later message has been applied.
encoding            Encoding and decoding does not reproduce the Config.
canonical encoding  Equal Configs encode to different bytes.
digest              A digest is not 16 bytes, or different encodings share one.
unknown process     A destination or suspect is not a member.
scopes              A scope is malformed, not allowed, or empty for a read.
overlapping scopes  Two scopes cover the same ring position.
missing scope       No scope covers a ring position of the message.
suspects            Suspects differ from those that ``apply`` removes, or one rejoins.
members             ``members`` and ``is_member`` disagree.
apply               ``apply`` returns another type, or a copy when nothing changed.
route               ``route`` and ``destset`` disagree.
refusal             A method raises an exception other than `Refusal`.
slow                A call exceeds the time limit three times in a row.
==================  ====================================================================
"""

import random
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from msgspec.structs import replace

from crescando.routing.base import Config, Refusal, VectorConfig
from crescando.routing.batch import Message, submission
from crescando.routing.control import Command
from crescando.routing.tables import TableConfig
from crescando.testing.conformance.decisions import Decision, Target, decide, describe_target, target_of
from crescando.testing.conformance.messages import Draw, draw_message, including
from crescando.testing.conformance.rules import ConformanceError
from crescando.testing.conformance.scopes import scope_violation
from crescando.testing.conformance.second_process import WalkRecord, replay_in_subprocess
from crescando.types import MessageKind, ProcessId

HISTORY_LENGTH = 6
"""The number of earlier Configs that are checked again after each message."""

TRIES = 3
"""A call must exceed the limit this many times in a row, so that a stalled machine does not fail the test."""

_DEFECTS = {"is not deterministic": "determinism", "failed in": "refusal", "chose": "unknown process"}


@dataclass(slots=True)
class ConfigReport:
    """Coverage statistics of `check_config`.

    Attributes
    ----------
    routed, refused : int
        Number of data messages routed, and of messages refused.
    changes : int
        Number of configuration messages that changed the Config.
    suspected : int
        Number of processes declared failed.
    swapped : int
        Number of pairs of changes that led to the same Config in either order.
    slowest_s : float
        Duration of the slowest call, taking the best of its attempts.
    """

    routed: int = 0
    refused: int = 0
    changes: int = 0
    suspected: int = 0
    swapped: int = 0
    slowest_s: float = 0.0


def check_config(
    make_genesis: Callable[[], Config],
    draw: Draw = draw_message,
    *,
    seeds: int = 20,
    steps: int = 80,
    limit_s: float = 0.05,
    elsewhere: bool = True,
    tables: Sequence[str] = (),
    commands: Sequence[Command] = (),
) -> ConfigReport:
    """Check a Config's invariants on random message sequences.

    Parameters
    ----------
    make_genesis : callable
        Returns a new, equal initial Config on each call; see `crescando.routing.found_config`.
    draw : callable, optional
        Returns a message, given a random generator, the current Config, a sender and the sender's
        next number. The default uses the messages of `crescando.routing.rubberband.messages`.
    seeds, steps : int
        Number of sequences, and of messages in each.
    limit_s : float
        Time limit per call, in seconds. A slow call delays all messages on every router.
    elsewhere : bool
        Whether to repeat the sequences in a second Python process, which imports the plug-in's class
        by module and name.
    tables : sequence of str
        Tables that clients create in addition to ``t0``, ``t1`` and ``t2``.
    commands : sequence of Command
        Commands that clients send.

    Returns
    -------
    ConfigReport

    Raises
    ------
    ConformanceError
        If a rule is violated. The ``rule`` attribute names it.
    ValueError
        If the check is inconclusive because no data message was routed or the Config never changed,
        or if `elsewhere` is true and the class cannot be imported.
    """
    if tables or commands:
        draw = including(draw, tables, commands)
    report = ConfigReport()
    walks = []
    for seed in range(seeds):
        walk = _RandomWalk(make_genesis, draw, seed, limit_s, report)
        for _ in range(steps):
            walk.step()
        walk.end()
        walks.append(walk.record)
    if not report.routed or not report.changes:
        raise ValueError(
            f"the check is inconclusive: {report.routed} data messages were routed and "
            f"{report.changes} messages changed the Config; pass a `draw` function that generates "
            "messages the plug-in accepts"
        )
    if elsewhere:
        first = make_genesis()
        replay_in_subprocess(first.rules_type if isinstance(first, TableConfig) else type(first), walks)
    return report


@dataclass(slots=True)
class _PastConfig:
    """An earlier Config, its encoding, and how it routed one message."""

    config: Any
    encoded: bytes
    message: Message
    target: Target


@dataclass(slots=True)
class _RandomWalk:
    """One random sequence of messages applied to a Config, with the checks after each."""

    make_genesis: Callable[[], Config]
    draw: Draw
    seed: int
    limit_s: float
    report: ConfigReport
    config: Any = field(init=False)
    record: WalkRecord = field(init=False)
    _rng: random.Random = field(init=False)
    _numbers: dict[ProcessId, int] = field(default_factory=dict)
    _gone: set[ProcessId] = field(default_factory=set)  # The processes declared failed.
    _history: list[_PastConfig] = field(default_factory=list)
    # The data messages since the last change.
    _run: list[tuple[Message, Target]] = field(default_factory=list)
    _by_bytes: dict[bytes, bytes] = field(default_factory=dict)  # The encoding seen for each digest.
    _message: Message | None = None
    _n_newcomers: int = 0
    _kinds_seen: set[MessageKind] = field(default_factory=set)

    def __post_init__(self) -> None:
        self._rng = random.Random(self.seed)
        self.config = self.make_genesis()
        encoded = self._call(self.config.encode)
        if self.make_genesis().encode() != encoded:
            raise self._violation("determinism", "two results of make_genesis encode to different bytes")
        self.record = WalkRecord(encoded)
        self._check_copy(self.config, encoded)

    def step(self) -> None:
        """Apply one random message and check all rules."""
        rng, config = self._rng, self.config
        sender = self._draw_sender()
        number = self._numbers.get(sender, 0) + 1
        message = self._message = self.draw(rng, config, sender, number)
        if message.kind is not MessageKind.CONFIG and not config.is_member(sender):
            return  # Routers skip it.
        decision = self._decide(config, message)
        self._check_target(config, message, decision)
        self._check_defects(config, decision)
        self._check_suspects(config, decision)
        self._check_repeatable(config, message, decision)
        self._check_past()
        self._remember(config, message, decision)
        if message.kind is MessageKind.CONFIG:
            self._check_commutation(config, message, decision)
        if config.is_member(sender) or decision.after.is_member(sender):
            self._numbers[sender] = number
        self._advance(decision)

    def end(self) -> None:
        """Check the data messages since the last change."""
        self._check_route()

    def _draw_sender(self) -> ProcessId:
        """Draw a member, often a client, or a new process."""
        rng = self._rng
        members: list[ProcessId] = sorted(self.config.members())
        clients = [process for process in members if process.role == "client"]
        # Clients can run out: they leave, and not every Config lets processes join.
        if not members or rng.random() < (0.06 if len(clients) > 1 else 0.4):
            self._n_newcomers += 1
            role = rng.choice(("client", "storage", "super") if len(clients) > 1 else ("client",))
            return ProcessId(role, f"new{self._n_newcomers}", 1)
        return rng.choice(clients if clients and rng.random() < 0.5 else members)

    def _violation(self, rule: str, text: str) -> ConformanceError:
        return ConformanceError(rule, text, f"seed {self.seed}, {self._message}")

    def _call(self, function: Callable[[], Any]) -> Any:
        """Call the plug-in, and report an unexpected exception or a slow call as a violation."""
        for attempt in range(1, TRIES + 1):
            began_s = time.perf_counter()
            try:
                result = function()
            except Refusal:
                raise
            except Exception as error:
                raise self._violation(
                    "refusal", f"the plug-in raised {error!r}; only Refusal is allowed"
                ) from error
            took_s = time.perf_counter() - began_s
            if took_s <= self.limit_s:
                self.report.slowest_s = max(self.report.slowest_s, took_s)
                return result
            if attempt == TRIES:
                raise self._violation("slow", f"one call took {took_s:.3f} s; the limit is {self.limit_s} s")
        raise AssertionError("unreachable")

    @contextmanager
    def _no_refusal(self, name: str) -> Iterator[None]:
        try:
            yield
        except Refusal as refusal:
            raise self._violation(
                "refusal", f"{name} refused ({refusal.reason}); only destset may"
            ) from refusal

    def _target(self, config: Any, message: Message) -> Target:
        target: Target = self._call(lambda: target_of(config, message))
        return target

    def _decide(self, config: Any, message: Message) -> Decision:
        """Call `destset`, `suspects` and `apply`, checking that they are repeatable and mutate nothing."""
        encoded = self._call(config.encode)
        target = self._target(config, message)
        # A random choice among few processes often repeats by chance, and would then fail another rule.
        repeats = 1 if message.kind in self._kinds_seen else 32
        self._kinds_seen.add(message.kind)
        if any(
            describe_target(self._target(config, message)) != describe_target(target) for _ in range(repeats)
        ):
            raise self._violation("determinism", "destset returned different results for the same message")
        if isinstance(target, str) or message.kind is not MessageKind.CONFIG:
            self._check_unchanged(config, encoded, "destset")
            return Decision(target, frozenset(), config)
        with self._no_refusal("suspects"):
            suspects = frozenset(self._call(lambda: config.suspects(message)))
            if frozenset(self._call(lambda: config.suspects(message))) != suspects:
                raise self._violation(
                    "determinism", "suspects returned different results for the same message"
                )
        self._check_unchanged(config, encoded, "destset or suspects")
        with self._no_refusal("apply"):
            after = self._call(lambda: config.apply(message))
        self._check_unchanged(config, encoded, "apply")
        if type(after) is not type(config):
            raise self._violation("apply", f"returned a {type(after).__qualname__}")
        if after is not config and after.encode() == encoded:
            raise self._violation(
                "apply", "returned an equal copy of an unchanged Config; return self instead"
            )
        if describe_target(self._target(config, message)) != describe_target(target):
            raise self._violation("prefix", "destset returns a different result after apply was called")
        return Decision(target, suspects, after)

    def _check_unchanged(self, config: Any, encoded: bytes, method: str) -> None:
        if self._call(config.encode) != encoded:
            raise self._violation("immutability", f"the encoding changed when {method} was called")

    def _check_target(self, config: Any, message: Message, decision: Decision) -> None:
        target = decision.target
        if isinstance(target, str):
            self.report.refused += 1
            return
        known = config.members() | decision.after.members()
        for process in target:
            if process not in known:
                raise self._violation("unknown process", f"{process} is a destination but not a member")
        if not config.is_member(message.sender) and message.kind is not MessageKind.CONFIG:
            return
        fault = scope_violation(message, target)
        if fault is not None:
            raise self._violation(*fault)
        if message.kind is not MessageKind.CONFIG:
            self.report.routed += 1

    def _check_defects(self, config: Any, decision: Decision) -> None:
        """Report the defects that `TableConfig` turns into refusals to protect a store."""
        if isinstance(config, TableConfig) and isinstance(decision.target, str):
            for start, rule in _DEFECTS.items():
                if decision.target.startswith(f"{config.plugin} {start}"):
                    raise self._violation(rule, decision.target)

    def _check_suspects(self, config: Any, decision: Decision) -> None:
        before, after = config.members(), decision.after.members()
        for process in sorted(decision.suspects):
            if process not in before | after:
                raise self._violation("unknown process", f"{process} is suspected but not a member")
        gone = before - after
        if decision.suspects != gone:
            raise self._violation(
                "suspects", f"suspects names {_names(decision.suspects)}, but apply removes {_names(gone)}"
            )
        back = self._gone & after
        if back:
            raise self._violation("suspects", f"{_names(back)} was declared failed and is a member again")
        for process in sorted(before | after | self._gone):
            if decision.after.is_member(process) != (process in after):
                raise self._violation("members", f"members and is_member disagree about {process}")

    def _check_repeatable(self, config: Any, message: Message, decision: Decision) -> None:
        """Check that the Config and a decoded copy of it repeat a decision."""
        encoded = self._call(config.encode)
        if self._decide(config, message).describe() != decision.describe():
            raise self._violation("determinism", "apply returned different results for the same message")
        copy = self._check_copy(config, encoded)
        try:
            again = decide(copy, message).describe()
        except Exception as error:
            raise self._violation("encoding", f"a decoded copy raised {error!r}") from error
        if again != decision.describe():
            raise self._violation("encoding", f"a decoded copy decides {again}, not {decision.describe()}")

    def _check_copy(self, config: Any, encoded: bytes) -> Any:
        """Return the decoded Config, after checking that its encoding, members and digest are the same."""
        try:
            copy = type(config).decode(encoded)
        except Exception as error:
            raise self._violation("encoding", f"decode raised {error!r}") from error
        if copy.encode() != encoded:
            raise self._violation("canonical encoding", "a decoded copy encodes to different bytes")
        if copy.members() != config.members():
            raise self._violation("encoding", "a decoded copy has different members")
        digest = self._call(config.digest)
        if not isinstance(digest, bytes) or len(digest) != 16 or digest != copy.digest():
            raise self._violation(
                "digest", f"digest {digest!r} must be 16 bytes and equal the digest of a decoded copy"
            )
        if self._by_bytes.setdefault(digest, encoded) != encoded:
            raise self._violation("digest", "two Configs with different encodings have the same digest")
        return copy

    def _check_past(self) -> None:
        for past in self._history:
            if past.config.encode() != past.encoded:
                raise self._violation("immutability", "the encoding of an earlier Config changed")
            if describe_target(self._target(past.config, past.message)) != describe_target(past.target):
                raise self._violation("prefix", f"an earlier Config now routes {past.message} differently")

    def _check_commutation(self, config: Any, message: Message, decision: Decision) -> None:
        """Apply two changes in both orders. If the Configs are equal, their encodings must be too."""
        members = sorted(config.members() - {message.sender})
        if not members or decision.after is config:
            return
        sender = self._rng.choice(members)
        other = self.draw(self._rng, config, sender, self._numbers.get(sender, 0) + 1)
        if other.kind is not MessageKind.CONFIG:
            return
        self._message = other
        first_other = self._decide(config, other).after
        if not decision.after.is_member(sender) or not first_other.is_member(message.sender):
            return  # Routers would skip the second message.
        one = self._decide(decision.after, other).after
        two = self._decide(first_other, message).after
        self._message = message
        if one is config or two is config or one != two:
            return
        self.report.swapped += 1
        if one.encode() != two.encode():
            raise self._violation(
                "canonical encoding",
                f"equal Configs reached by different paths encode differently; the other is {other}",
            )

    def _check_route(self) -> None:
        """Compare the vectorised `route` with `destset` on the data messages since the last change."""
        run, self._run = self._run, []
        config = self.config
        if not run or not isinstance(config, VectorConfig):
            return
        by_sender: dict[ProcessId, list[tuple[Message, Target]]] = {}
        for message, target in run:
            by_sender.setdefault(message.sender, []).append((message, target))
        for messages in by_sender.values():
            batch = submission(
                [replace(message, number=index) for index, (message, _) in enumerate(messages, 1)]
            )
            with self._no_refusal("route"):
                routes = self._call(partial(config.route, batch, 0, len(batch)))
            for group, (message, target) in zip(routes.group.tolist(), messages, strict=True):
                found = routes.routes[group]
                text = describe_target(found.reason if isinstance(found, Refusal) else found)
                if text != describe_target(target):
                    self._message = message
                    raise self._violation(
                        "route", f"returns {text}, but destset returns {describe_target(target)}"
                    )

    def _remember(self, config: Any, message: Message, decision: Decision) -> None:
        self._history.append(_PastConfig(config, config.encode(), message, decision.target))
        del self._history[:-HISTORY_LENGTH]
        self.record.messages.append(message)
        self.record.decisions.append(decision.describe())
        if message.kind is not MessageKind.CONFIG:
            self._run.append((message, decision.target))

    def _advance(self, decision: Decision) -> None:
        if decision.after is self.config:
            return
        self._check_route()
        self.report.changes += 1
        self.report.suspected += len(decision.suspects)
        self._gone |= decision.suspects
        self.config = decision.after


def _names(processes: frozenset[ProcessId] | set[ProcessId]) -> str:
    return "{" + ", ".join(map(str, sorted(processes))) + "}"
