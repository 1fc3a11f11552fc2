"""Validate the reads of serializable transactions in the scan thread, sharing scans between them.

A *check* repeats one of a transaction's reads as a digest of its rows. The transaction commits if the sum of
the digests equals what its client saw. `certification` queues the commits and counts the votes. A commit
without reads can instead depend on whether its writes succeed; see `speculation`.

A check may run ahead of its position only if no write in between overlaps its key ranges. An overlap causes
another scan, never an abort, so replicas reach the same verdicts however they batch.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice

import msgspec

from crescando.compute.expressions.row_hash import WORD
from crescando.compute.statement.operations import Entry
from crescando.compute.statement.shape import Operation
from crescando.engine.base import Engine, Failed, Results
from crescando.engine.preparing import Statement, can_prepare
from crescando.roles.protocol.commits import CONFLICT, CONFLICT_MESSAGE, digests_of
from crescando.roles.storage.pending_commits import PendingCommit, WrittenRanges, is_read
from crescando.roles.storage.speculation import REJECTED, SpeculativeCommit, decide_run, vote_on_run
from crescando.routing.control import CommitVote, RunVote
from crescando.types import KeyRange, ProcessId, Scope

AHEAD_MAX = 512
"""Limit on the entries whose checks share one scan."""

_NO_PROCESS = ProcessId("", "")

Digests = dict[Scope, int] | None
"""The digest of a transaction's reads in each scope; None if a check failed."""


def table_range(table: int) -> KeyRange:
    """Return what stands for a whole table in the votes on a spanning commit."""
    return KeyRange(table, table)


def _upcoming(entries: Iterable[Entry | PendingCommit]) -> Iterator[PendingCommit]:
    """Yield the commits before the next ordinary write, whose key ranges are not known here."""
    for entry in islice(entries, AHEAD_MAX):
        if isinstance(entry, PendingCommit):
            yield entry
        elif not is_read(entry):
            return


class Validation(msgspec.Struct):
    """The commits of one cycle.

    Attributes
    ----------
    ahead : sequence
        The entries from the commit at which the cycle pauses.
    """

    ahead: Sequence[Entry | PendingCommit] = ()
    votes: list[CommitVote] = msgspec.field(default_factory=list)
    run_vote: RunVote | None = None
    aborted: list[Results] = msgspec.field(default_factory=list)
    n_commits: int = 0

    def resolve(self, entries: Sequence[Entry | PendingCommit], engine: Engine) -> Iterator[list[Entry]]:
        """Yield the entries with each commit replaced by its writes, or dropped.

        The caller must execute each list before it asks for the next.
        """
        if len(entries) == 1 and type(only := entries[0]) is PendingCommit and not only.is_voted:
            # A commit that is alone shares no scan, and no write can outdate its checks.
            self._decide(only, _evaluate((only,), engine)[only])
            if self._count(only):
                yield [*only.writes]
            return
        ready: list[Entry] = []
        found: dict[PendingCommit, Digests] = {}
        written_since, scanned_at, n_ahead = WrittenRanges(), -AHEAD_MAX, AHEAD_MAX
        for index, entry in enumerate(entries):
            if not isinstance(entry, PendingCommit):
                ready.append(entry)
                continue
            if isinstance(entry, SpeculativeCommit):
                if entry.needs_trial:
                    if not all(map(is_read, ready)):
                        yield ready
                        ready = []
                    decide_run(entries, index, engine)
            elif entry.refusal is None and not entry.has_voted:
                if (is_outdated := written_since.overlap(entry.read)) or entry not in found:
                    if not all(map(is_read, ready)):
                        yield ready
                        ready = []
                    # On a hot row each commit outdates the checks of all later ones. Looking ahead only as
                    # far as the last scan has served keeps the wasted work linear.
                    n_ahead = min(index - scanned_at if is_outdated else 4 * n_ahead, AHEAD_MAX)
                    upcoming, scanned_at = _upcoming(entries[index : index + n_ahead]), index
                    checked = [x for x in upcoming if type(x) is PendingCommit and x.refusal is None]
                    found = _evaluate([each for each in checked if not each.is_waiting], engine)
                    written_since = WrittenRanges()
                self._decide(entry, found[entry])
            if self._count(entry):
                ready += entry.writes
                written_since.add(entry.written)
        if ready:
            yield ready

    def _decide(self, commit: PendingCommit, digests: Digests) -> None:
        if commit.is_voted:
            self._vote(commit, digests)
        elif digests is None:
            commit.refusal = CONFLICT_MESSAGE
        else:
            commit.decide(digests.values())

    def _count(self, commit: PendingCommit) -> bool:
        """Record the outcome of a decided commit; return whether it has writes to execute."""
        if not commit.writes:
            return False
        if commit.refusal == REJECTED and isinstance(commit, SpeculativeCommit):
            self.aborted.append(
                Results(_NO_PROCESS, commit.sender, commit.position, written=(commit.report(),))
            )
            return False
        if commit.refusal:
            failed = Failed(commit.number, commit.position, (), CONFLICT, (), commit.refusal)
            self.aborted.append(Results(_NO_PROCESS, commit.sender, commit.position, failed=(failed,)))
            return False
        self.n_commits += 1
        return True

    def vote_ahead(self, engine: Engine) -> None:
        """Vote on the commit at which the cycle pauses, and on later ones that do not depend on it."""
        if self.ahead and isinstance(head := self.ahead[0], SpeculativeCommit) and not head.is_tried:
            self.run_vote = vote_on_run(self.ahead, engine)
        upcoming, independent, written_since = list(_upcoming(self.ahead)), [], WrittenRanges()
        while upcoming and not _is_due(upcoming[-1]):
            upcoming.pop()
        for each in upcoming:
            if _is_due(each) and not written_since.overlap(each.read):
                independent.append(each)
            if each.writes and not each.refusal:
                written_since.add(each.written)
        for commit, digests in _evaluate(independent, engine).items():
            self._vote(commit, digests)

    def _vote(self, commit: PendingCommit, digests: Digests) -> None:
        commit.has_voted = True
        if digests is None:
            self.votes.append(CommitVote(commit.position, None))
        elif digests:
            self.votes.append(
                CommitVote(commit.position, tuple((key_range, x) for (key_range,), x in digests.items()))
            )


def _is_due(commit: PendingCommit) -> bool:
    """Return whether a commit awaits this process's vote on its checks."""
    return commit.is_voted and not commit.has_voted and type(commit) is PendingCommit


def _evaluate(commits: Sequence[PendingCommit], engine: Engine) -> dict[PendingCommit, Digests]:
    """Execute the checks of some commits as one batch, and sum their digests by scope."""
    found: dict[PendingCommit, Digests] = {}
    reads: list[Operation] = []
    owners: list[PendingCommit] = []
    for commit in commits:
        found[commit] = None if commit.has_lost_lock else {}
        for check in () if commit.has_lost_lock else commit.checks:
            reads.append(Operation(commits[0].position, _NO_PROCESS, len(reads), *check))
            owners.append(commit)
    answers: dict[int, int] = {}
    unanswered = reads
    if reads and can_prepare(engine) and (branches := engine.branches) is not None:
        for read in reads:
            if (digest := branches.digest(Statement(read.shape, read.parameters), read.scope)) is not None:
                answers[read.number] = digest
        unanswered = [each for each in reads if each.number not in answers]
    for results in engine.execute(unanswered) if unanswered else ():
        for page in results.partials:
            answers.update(zip(page.number.tolist(), digests_of(page), strict=True))
    for commit, read in zip(owners, reads, strict=True):
        if read.number not in answers:
            found[commit] = None
        elif (digests := found[commit]) is not None:
            scope = (table_range(read.shape.table),) if commit.is_spanning else read.scope
            digests[scope] = (digests.get(scope, 0) + answers[read.number]) & WORD
    return found
