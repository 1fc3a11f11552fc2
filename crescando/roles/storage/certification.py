"""Decide serializable transactions by certification (SC09), pausing execution for votes where needed.

`Storage` passes each delivered commit here. If every process that writes also owns all ranges that were read,
each validates the reads alone (`validation`). Otherwise, or if replicas must judge row locks, the owners log
digests of their ranges as *votes*, and the writers pause at the commit. Votes that take longer than `vote_s`
abort the transaction. `speculation` decides the commits that depend only on their own writes.

Under a routing plug-in, processes own whole tables, and vote by table on a *spanning* commit. For example, a
transaction reads `prices` on s1 and writes `orders` on s2. Each logs the digest of the reads of its table,
and s2 then compares their sum. s3, which stores neither table, ignores the commit.

Invariants:

- The Config at a commit's position determines whether it needs votes, so all destinations agree.
- The first logged vote that completes the coverage of the reads, or that aborts, decides on every replica.
- A process votes before it waits, and on earlier commits first, so waiting cannot deadlock.
"""

from collections import deque
from collections.abc import Sequence
from itertools import starmap
from operator import gt
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from crescando.common.lazy import lazy_import
from crescando.common.scopes import common, covers, merged, overlaps
from crescando.compute.statement.shape import (
    ATOMIC,
    CopyShape,
    Kind,
    MergeShape,
    Operation,
    Parameter,
    Shape,
    is_fork,
    reads_other_table,
)
from crescando.engine.base import Failed, Results
from crescando.engine.write_results import Count, Written
from crescando.errors import LOCKED, SEALED, StatementError
from crescando.process import earliest
from crescando.roles.membership import submit_config
from crescando.roles.protocol.commits import CONFLICT, CommitCertificate, unwritable
from crescando.roles.storage.lock_history import LockHistory
from crescando.roles.storage.pending_commits import Footprint, PendingCommit, is_read
from crescando.roles.storage.reporting import Reporter
from crescando.roles.storage.scheduler.admission import Admission, Admitted
from crescando.roles.storage.scheduler.batches import OperationBatch
from crescando.roles.storage.speculation import RunTally, SpeculativeCommit
from crescando.roles.storage.validation import Validation, table_range
from crescando.routing.base import Multicast
from crescando.routing.control import CommitVote, RunVote, Votes
from crescando.routing.ecast.limits import CONFIG_CREDIT_BYTES
from crescando.routing.store import StoreConfig
from crescando.schema import TableSchema
from crescando.types import FULL_RING, KeyRange, ProcessId, Scope

if TYPE_CHECKING:
    from crescando.engine.validate import validate_fork, validate_merge
else:
    lazy_import(globals(), "crescando.engine.validate", "validate_fork", "validate_merge")

UNCHECKED = (
    "another client has committed a lock on the transaction's rows, or its reads could not be validated in "
    "time; run it again"
)

_COMMIT_SHAPE = Shape(Kind.UPDATE, -1, 0)
"""The shape under which the scheduler learns the cost of commits."""

_WHOLE = (FULL_RING,)

ACCEPTED_MAX = 256

REPORTS_PER_WAIT = 4
"""How often within `vote_s` a process reports that it is still working toward a speculative commit."""

_CANNOT_SPECULATE = "the engine of a storage node cannot decide this write; use one engine on all nodes"

_Layout = dict[ProcessId, tuple[Scope, Scope]]
"""The ranges that each storage process owns, and those that it owns or receives."""


class Certifier:
    """The commits that one storage process has received and not yet executed.

    Attributes
    ----------
    n_commits, n_aborts : int
        The transactions decided here, for metrics.
    can_speculate : bool
        Whether the process has a `SpeculatingEngine`; set by its driver.
    """

    def __init__(
        self, me: ProcessId, vote_s: float, waiting: Admission[Any], reporter: Reporter, multicast: Multicast
    ) -> None:
        self.n_commits = self.n_aborts = 0
        self.can_speculate = False
        self.held: Admitted[Any] | None = None
        """The rest of a paused cycle, from the commit that lacks votes or the reads before it."""
        self._me, self.vote_s = me, vote_s
        self._waiting, self._reporter, self._multicast = waiting, reporter, multicast
        self._last_position = -1
        self._vote_counts: dict[int, tuple[PendingCommit, Scope, dict[KeyRange, int]]] = {}
        """By position, each commit that awaits votes, the ranges to cover, and the digests so far."""
        self._runs = RunTally()
        self._report_at_s: float | None = None
        self._has_heard = False
        """Whether a voter has shown progress since the last `flush`."""
        self._head: PendingCommit | None = None
        self._since_s = 0.0
        self._unstable: deque[tuple[int, int]] = deque()
        """The numbers and approximate sizes of this process's unstable votes."""
        self._unstable_bytes = 0
        self._abandoned = -1
        """The last position for which this process has voted to abort for lack of votes."""
        self._is_credit_lifted = False
        self.locks = LockHistory()
        self._accepted: dict[int, Shape] = {}
        self._layout: tuple[StoreConfig, tuple[_Layout, bool]] | None = None

    @property
    def is_paused(self) -> bool:
        """Whether nothing can be executed before more votes arrive."""
        return self._head is not None and self._head.is_waiting

    @property
    def has_runs(self) -> bool:
        """Whether speculative commits await votes."""
        return bool(self._runs.undecided)

    @property
    def wake_at_s(self) -> float | None:
        """When `flush` is due."""
        return earliest(self._abandon_at_s, self._report_at_s)

    @property
    def _abandon_at_s(self) -> float | None:
        """When the commit at which execution has paused is abandoned."""
        head = self._head
        is_due = head is not None and head.is_waiting and head.position > self._abandoned
        return self._since_s + self.vote_s if is_due else None

    def take(
        self,
        config: StoreConfig,
        certificate: CommitCertificate,
        steps: Sequence[Operation],
        n_bytes: int,
        is_spanning: bool,
    ) -> None:
        """Queue a delivered commit, whose steps `is_commit` has accepted."""
        if certificate.is_speculative:
            self._take_speculative(config, certificate.ranges[0], steps, n_bytes)
            return
        first = steps[0]
        layout, is_divided = self._layout_of(config)
        if failed := _refusal(steps, config, self._accepted, certificate):
            self.n_aborts += 1
            self._reporter.refuse(first.sender, failed)
            return
        reads: list[tuple[Operation, Scope]] = []
        read: Footprint = []
        written: Footprint = []
        for step, ranges in zip(steps, certificate.ranges, strict=True):
            table, is_check = step.shape.table, step.shape.kind is Kind.READ
            if is_check:
                reads.append((step, ranges))
            for each in ranges:
                (read if is_check else written).append((table, each))
        needed: Scope = ()
        owned, is_voted, is_writer = layout[self._me][0], False, True
        if is_spanning:
            needed = merged(table_range(step.shape.table) for step, _ in reads)
            is_voted, is_writer = bool(reads), config.stores(self._me, steps[-1].shape.table)
        elif is_divided or (certificate.locks and len(layout) > 1):
            needed, changed = (merged(each for _, each in footprint) for footprint in (read, written))
            writers = {process for process, (_, wanted) in layout.items() if common(wanted, changed)}
            is_voted = not all(covers(layout[process][0], needed) for process in writers)
            is_writer = self._me in writers
            if certificate.locks:
                is_voted |= sum(bool(common(wanted, needed)) for _, wanted in layout.values()) > 1
        own_writes = list(steps[len(reads) :]) if is_writer else []
        if is_spanning:
            reads = [each for each in reads if config.stores(self._me, each[0].shape.table)]
            if not is_writer:  # The writers report the outcome for the whole ring.
                self._reporter.outcome_cache(first.sender).scopes.pop(first.number, None)
                if not reads:
                    return
        elif not is_writer:
            self._report_nothing(first, owned)
            if not is_voted:
                return
        checks: list[tuple[Shape, tuple[object, ...], Scope]] = []
        for step, ranges in reads:
            local_ranges = (
                owned
                if owned == _WHOLE
                else tuple(key_range for key_range in owned if common((key_range,), ranges))
            )
            if is_voted:
                checks += [(step.shape, step.parameters, (key_range,)) for key_range in local_ranges]
            elif local_ranges:
                checks.append((step.shape, step.parameters, local_ranges))
        commit = PendingCommit(
            first.position,
            first.sender,
            first.number,
            certificate.expected,
            checks,
            own_writes,
            read,
            written,
            is_voted,
            is_spanning,
        )
        if certificate.locks:
            here = merged(common(owned, needed)) if needed and not is_spanning else owned
            commit.has_lost_lock = self.locks.conflicts(commit, certificate.locks, here)
        if is_voted and (own_writes or certificate.locks):
            self._vote_counts[commit.position] = commit, needed, {}
        self._last_position = commit.position
        self._waiting.put_step(commit, _COMMIT_SHAPE, n_bytes)

    def _report_nothing(self, first: Operation, owned: Scope) -> None:
        """Answer a commit that changes no row here, since the client waits for every range of the message."""
        nothing = Written.of(first.number, first.position, [Count(key_range, 0, 0) for key_range in owned])
        self._reporter.report([Results(self._me, first.sender, first.position, written=(nothing,))])

    def _take_speculative(
        self, config: StoreConfig, ranges: Scope, steps: Sequence[Operation], n_bytes: int
    ) -> None:
        first, (layout, is_divided) = steps[0], self._layout_of(config)
        if not self.can_speculate:
            failed = Failed(first.number, first.position, (), "invalid", (), _CANNOT_SPECULATE)
            self._reporter.refuse(first.sender, failed)
            return
        owned, needed, writers, is_voted = layout[self._me][0], merged(ranges), frozenset[ProcessId](), False
        if is_divided:
            writers = frozenset(x for x, (_, wanted) in layout.items() if overlaps(needed, wanted))
            is_voted = not all(covers(layout[process][0], needed) for process in writers)
            if self._me not in writers:
                self._report_nothing(first, owned)
                return
        if len(steps) == 1 and not is_voted:
            self._waiting.put_batch(OperationBatch((replace(first, step=ATOMIC),), n_bytes, False))
            return
        writes = list(steps) if len(steps) > 1 else [replace(first, step=-1)]
        written = [(table, each) for table in {step.shape.table for step in steps} for each in needed]
        commit = SpeculativeCommit(
            first.position, first.sender, first.number, 0, [], writes, [], written, is_voted
        )
        commit.owned, commit.writers = owned, writers
        if is_voted:
            self._runs.add(commit, needed)
        self._last_position = commit.position
        self._waiting.put_step(commit, first.shape, n_bytes)

    def _layout_of(self, config: StoreConfig) -> tuple[_Layout, bool]:
        """Return the ranges of the storage processes, and whether any owns less than the whole ring."""
        if self._layout is None or self._layout[0] is not config:
            self._accepted = {}
            layout = {x: (config.owned_arcs(x), config.wanted(x)) for x in {self._me, *config.storages}}
            self._layout = config, (layout, any(owned != _WHOLE for owned, _ in layout.values()))
        return self._layout[1]

    def on_votes(self, message: Votes) -> None:
        """Count delivered votes."""
        if self.has_runs:
            self._runs.abort([position for position, digests in message.votes if digests is None], UNCHECKED)
        if message.run is not None:
            self._has_heard |= not message.run.positions
            self._runs.count(message.run)
        for position, digests in message.votes:
            if position not in self._vote_counts:
                continue
            commit, needed, counted = self._vote_counts[position]
            if digests is None:
                commit.refusal = UNCHECKED
            else:
                counted.update(digests)
                if not covers(sorted(counted), needed):
                    continue
                commit.decide(counted.values())
            del self._vote_counts[position]

    def admit(self, executed: int, now_s: float) -> tuple[Admitted[Any], Validation | None]:
        """Return the next cycle's work, which ends before the first commit that lacks votes."""
        if self.held and self.is_paused:
            return self._waiting.empty_cycle(), None
        admitted = self.held or self._waiting.take()
        self.held = self._head = None
        if self._last_position <= executed:
            return admitted, None
        # Only a commit that awaits votes can pause a cycle.
        for number, step in enumerate(admitted.steps if self._vote_counts or self.has_runs else ()):
            for index, entry in enumerate(step if isinstance(step, list) else ()):
                if isinstance(entry, PendingCommit) and entry.is_waiting:
                    self._head, self._since_s = entry, now_s
                    self.held = rest = self._waiting.empty_cycle()
                    end = index
                    # The reads just before a run share its cycle, instead of scanning by themselves.
                    while end and isinstance(entry, SpeculativeCommit) and is_read(step[end - 1]):
                        end -= 1
                    rest.steps = [step[end:], *admitted.steps[number + 1 :]]
                    rest.written_bytes, rest.upto = admitted.written_bytes[number:], admitted.upto
                    rest.n_bytes, admitted.n_bytes = admitted.n_bytes, 0
                    admitted.steps[number:] = [step[:end]]
                    admitted.written_bytes[number:] = [0]
                    admitted.upto = entry.position - 1
                    return admitted, Validation(step[index:])
        return admitted, Validation()

    def on_executed(self, validation: Validation) -> None:
        """Report aborts and submit votes. The writes that the votes reflect are logged by now."""
        self.n_commits += validation.n_commits
        if validation.aborted:
            self.n_aborts += len(validation.aborted)
            self._reporter.report(validation.aborted)
        self._submit(validation.votes, validation.run_vote)

    def flush(self, now_s: float, *, is_working: bool) -> None:
        """Vote to abort all undecided commits if votes are overdue or would soon exhaust the credit.

        An aborted speculative commit can lose its place in its session's order. So a process that
        `is_working` on a cycle before it can vote says so, and the others wait longer.
        """
        if self._last_position < 0:
            return
        self._forget_stable()
        if not (self.has_runs and (is_working or not self.is_paused)):
            self._report_at_s = None
        elif self._report_at_s is None or now_s >= self._report_at_s:
            if self._report_at_s is not None:
                self._submit([], RunVote())
            self._report_at_s = now_s + self.vote_s / REPORTS_PER_WAIT
        if self._has_heard:
            self._since_s, self._has_heard = now_s, False
        if self.is_paused != self._is_credit_lifted:
            # Withheld confirmations must not keep the votes from being delivered.
            self._is_credit_lifted = self.is_paused
            self._multicast.lift_credit(self._is_credit_lifted)
        due_s = self._abandon_at_s
        if due_s is not None and (now_s >= due_s or 4 * self._unstable_bytes > CONFIG_CREDIT_BYTES):
            undecided = sorted([*self._vote_counts, *self._runs.undecided])
            self._submit([CommitVote(position, None) for position in undecided if position > self._abandoned])
            self._abandoned = undecided[-1]

    def _forget_stable(self) -> None:
        while self._unstable and self._unstable[0][0] <= self._multicast.acknowledged:
            self._unstable_bytes -= self._unstable.popleft()[1]

    def _submit(self, votes: list[CommitVote], run: RunVote | None = None) -> None:
        if votes or run is not None:
            self._forget_stable()
            n_bytes = 192 + sum(12 + 30 * len(digests or ()) for _, digests in votes)
            if run is not None:
                n_bytes += 20 * len(run.ranges) + 9 * sum(
                    map(len, (run.positions, run.rejected, run.dependent))
                )
            message = Votes(tuple(votes), run)
            self._unstable.append((submit_config(self._multicast, self._me, message), n_bytes))
            self._unstable_bytes += n_bytes


def is_commit(certificate: CommitCertificate, shapes: Sequence[Shape]) -> bool:
    """Return whether steps are checks followed by at least one write, each with valid key ranges."""
    if certificate.is_speculative:
        are_writes = not any(each.kind is Kind.READ or reads_other_table(each) for each in shapes)
        has_ranges = len(certificate.ranges) == 1 and bool(ranges := certificate.ranges[0])
        return bool(shapes) and are_writes and has_ranges and not any(starmap(gt, ranges))
    if not shapes or len(shapes) != len(certificate.ranges):
        return False
    has_write = False
    for shape, ranges in zip(shapes, certificate.ranges, strict=True):
        if not ranges or any(starmap(gt, ranges)):
            return False
        if shape.kind is not Kind.READ:
            has_write = True
        elif (
            has_write or shape.group_by or len(shape.aggregates) != 1 or shape.aggregates[0].function != "sum"
        ):
            return False
    return has_write


def transaction_refusal(config: StoreConfig, shapes: Sequence[Shape]) -> str:
    """Return why the Config rules out the steps of a write batch or commit, or an empty string.

    A table that is only checked need not be writable, but must be stored with the written ones. The checks of
    a spanning commit are not among the `shapes`.
    """
    tables = [each.table for each in shapes]
    if not (refusal := config.transaction_refusal(tables)):
        return ""
    if any(len({config.stores(process, table) for table in tables}) > 1 for process in config.storages):
        return refusal
    return config.transaction_refusal([each.table for each in shapes if each.kind is not Kind.READ])


def _merge_refusal(merge: Operation, table: TableSchema, config: StoreConfig) -> str:
    """Return why a merge is invalid. The engine would find that only after the commit's earlier steps."""
    assert isinstance(merge.shape, MergeShape)
    source = config.catalog.by_id(merge.shape.source)
    if source is None or not source.is_hidden or not (table.is_hidden or table.locked_by == merge.sender):
        return f"a merge into table {table.name!r} needs its lock, and a table of staged rows"
    try:
        validate_merge(merge.shape, table, source)
    except StatementError as error:
        return str(error)
    return _placement_refusal(config, table, source.id)


def _fork_refusal(
    shape: CopyShape, table: TableSchema, config: StoreConfig, certificate: CommitCertificate
) -> str:
    """Like `_merge_refusal`."""
    is_current = table.fence is not None and shape.source in table.fence.forks
    if not (table.is_hidden or is_current or (certificate.is_mirror and table.followed)):
        return f"a fork cannot replace the rows of table {table.name!r} without its lock"
    try:
        validate_fork(shape, table, config.catalog.by_id(shape.source))
    except StatementError as error:
        return str(error)
    return _placement_refusal(config, table, shape.source)


def _placement_refusal(config: StoreConfig, table: TableSchema, source: int) -> str:
    """Refuse to take a table's rows from a source that is empty on one of its processes."""
    for process in sorted(config.storages):
        if config.stores(process, table.id) and not config.stores(process, source):
            name = config.catalog.visible(table).name
            return f"{config.plugin} must store table {name!r} and its hidden tables on the same nodes"
    return ""


def _refusal(
    steps: Sequence[Operation],
    config: StoreConfig,
    accepted: dict[int, Shape],
    certificate: CommitCertificate,
) -> Failed | None:
    """Return the failure of a commit that the Config alone rules out.

    `accepted` caches, by id, the shapes that this Config allows with any parameters.
    """
    first = steps[0]
    for step in steps:
        if id(step.shape) in accepted:
            continue
        schema = config.catalog.by_id(step.shape.table)
        if schema is None or schema.version != step.shape.schema_version:
            return Failed(first.number, first.position, (), "schema", (), "a table was altered or dropped")
        if is_fork(step.shape):
            if reason := _fork_refusal(step.shape, schema, config, certificate):
                return Failed(first.number, first.position, (), "invalid", (), reason)
            continue
        if certificate.is_mirror and schema.followed:
            # Other sessions lock a followed table only for DDL that does not depend on its rows.
            if schema.locked_by and schema.kind == "mirror":
                return Failed(first.number, first.position, (), CONFLICT, (), LOCKED)
            continue
        # A transaction that only validates its reads ends in a write that matches no row.
        is_void = type(step.shape.where) is Parameter and step.parameters == (False,)
        is_write = step.shape.kind is not Kind.READ and not is_void
        is_exempt = certificate.avoids_fence and schema.fence is not None
        if is_write and schema.has_rules and not is_exempt and (reason := unwritable(schema, step.shape)):
            kind = "invalid" if schema.view or schema.followed else CONFLICT
            return Failed(first.number, first.position, (), kind, (), reason)
        if isinstance(step.shape, MergeShape) and (reason := _merge_refusal(step, schema, config)):
            return Failed(first.number, first.position, (), "invalid", (), reason)
        # Keys reserved by a load would reject rows, which no read could foresee.
        loads = config.loads.open if step.shape.columns or type(step.shape) is MergeShape else ()
        if loads and any(x.is_sealed and x.table == schema.id for x in loads):
            reason = f"{SEALED} {schema.name!r} is being committed; run the transaction again"
            return Failed(first.number, first.position, (), CONFLICT, (), reason)
        if not (is_void or is_exempt) and type(step.shape) is not MergeShape:
            if len(accepted) >= ACCEPTED_MAX:
                accepted.clear()
            accepted[id(step.shape)] = step.shape
    return None
