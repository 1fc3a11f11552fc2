"""Choose the route and the executor of every read. The choice affects only speed.

The *route* is direct or the log. A client offers a read to the only replica whenever its session allows that
(`query.execute.direct`), and `takes_log` and `Chooser.direct` can send it to the log instead.

The *executor* is a lookup by key, a program or a cycle. A program has the lower fixed cost and the faster
loops. A cycle matches many reads at once, so it runs a *crowd*. It shares the grouping of only some, and
can be slower than their programs. The time of each deferred cycle is therefore compared with theirs, and
after a loss its shapes run apart for a while. Refreshes form no crowd, since they share kept results.

A *long* read from the log is deferred, so that writes and key reads need not wait for it. The exception is a
selective read among writes that scan its table anyway. It *joins* their cycle, as in the papers: a program
would divide that cycle at its position, and a deferred cycle would repeat the writes.

Benchmarks for the thresholds: ``bench-shared``, ``bench-functions``, ``bench-dashboards``, ``bench-apps`` and
``bench-joins``.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence

from crescando.compute import kernels
from crescando.compute.statement.operations import DataEntry, Entry, Operations, singles
from crescando.compute.statement.shape import JoinShape, Kind, Operation, Shape
from crescando.engine.plan import ShapePlan
from crescando.engine.scan import pacing
from crescando.engine.scan.generations import PendingScan, reserves_keys
from crescando.engine.scan.match.sampling import TableSample
from crescando.engine.scan.programs.launcher import Read
from crescando.engine.scan.programs.prepared import FIXED_WORK, REUSING_SHARE_MIN, PreparedShape, names_keys
from crescando.engine.scan.shapes import KnownShape, Shapes, Tables
from crescando.engine.storage.table import ScanTable

PROGRAM_ROWS_MIN = 1 << 15
"""On a smaller table, only joins and long reads from the log run as programs."""

ROWS_PER_LOOKUP, ROWS_PER_LOGGED_READ = 1 << 13, 1 << 20
"""A program tests about this many keys while the log routes and finds one, or carries one further read."""

SCANS_PER_INDEX = 16
"""Building a table's key index costs about this many scans, so a list of keys first scans as often."""

SLOW_DICTIONARY_BYTES = 2 << 20
"""A function of a string column is slow if the dictionary is this large, or the strings can be long."""

SLOW_CALLS = 1 << 15
"""Functions of any type are slow too if they may run Python code for this many values."""

CROWD_OF_SHAPE, CROWD_OF_TABLE = 16, 96
"""A crowd has more reads of one shape in a batch, or of one table in progress."""

SCANNING_WRITES_MIN, JOINING_SHARE_MAX = 2, 1 / 64
"""Reads join the cycle of so many writes, if an equality of theirs leaves at most this share of the rows."""

WORTH_THE_LOG = 64
"""Reads that could skip the log take it if more of their shape are waiting."""

CROWD_WORK = 500_000
"""In a crowd of any shapes, a read takes the log if its program needs more work than this."""

TEAM, TEAM_WORK, TEAM_BYTES_MAX = 4, 3_000_000, 16 << 20
"""This many joins of this much work take the log to form a team, unless their groups need more memory."""

_REPAYMENT = 16
"""After a loss, programs do this many times the lost work before a cycle is tried again."""

SHORT = "it is short and takes the log"
"""The reason for a cycle that does not apply to a read which skips the log."""


class Chooser:
    """Chooses for the reads of one engine, to which its methods need exclusive access."""

    def __init__(self, tables: Tables, shapes: Shapes, long_rows: int) -> None:
        self._tables, self._shapes, self.long_rows = tables, shapes, long_rows

    def direct(self, reads: Sequence[Read]) -> list[PreparedShape] | None:
        """Return the programs of a statement's reads if they all skip the log."""
        if kernels.compiled("programs") is None:
            return None
        tables, found = self._tables, list[PreparedShape]()
        for shape, parameters in reads:
            if shape.kind is not Kind.READ or shape.table not in tables:
                return None
            known = self._shapes.find(shape, tables)
            if known.prepared is None and isinstance(known.plan, Exception):
                return None
            prepared = known.prepared or known.prepare(tables)
            if not (prepared.is_supported and prepared.is_valid(parameters)):
                return None
            if prepared.names_keys and _prefers_lookups(known, tables[shape.table], parameters, len(reads)):
                return None
            found += (prepared,)
        return found

    def program_shapes(
        self,
        reads: Sequence[DataEntry],
        pending: Sequence[PendingScan],
        are_lookups: Callable[[Sequence[DataEntry]], bool],
        *,
        defers: bool,
        is_alone: bool,
        may_reuse: bool,
    ) -> set[int]:
        """Return the ids of the shapes whose reads in a batch from the log run as programs."""
        found, by_shape = set[int](), dict[int, list[DataEntry]]()
        for each in reads:
            if type(each.shape) is JoinShape:
                found.add(id(each.shape))
            else:
                by_shape.setdefault(id(each.shape), []).append(each)
        n_of_tables = None
        for key, own in by_shape.items():
            shape, table = own[0].shape, self._tables.get(own[0].shape.table)
            if table is None or not table.ranges:
                continue
            known = self._shapes.find(shape, self._tables)
            if not isinstance(known.plan, ShapePlan) or known.plan.fixes_key:
                continue
            is_long = defers and self.is_long(shape)
            if reason_for_cycle(known.plan, table, is_long=is_long, is_alone=is_alone):
                continue
            n_of_tables = n_of_tables or _reads_in_progress(list(by_shape.values()), pending)
            is_crowd = _is_crowd(known.prepared, _n_reads(own), n_of_tables[shape.table])
            if is_crowd and not (may_reuse and is_long and self._are_refreshes(known, own)):
                continue
            if not are_lookups(own) and self.can_be_programs(known, own):
                found.add(key)
        return found

    def _are_refreshes(self, known: KnownShape, reads: Sequence[DataEntry]) -> bool:
        shape = reads[0].shape
        if not (shape.is_grouped and shape.may_reuse):
            return False
        prepared = known.prepare(self._tables)
        crowd = filter(prepared.is_valid, (each.parameters for each in singles(reads)))
        return prepared.is_refreshed_by(crowd, self._tables[shape.table].n_stored)

    def can_be_programs(self, known: KnownShape, reads: Sequence[DataEntry]) -> bool:
        """Return whether programs support some reads of one table. Only a cycle reports invalid ones."""
        prepared = known.prepare(self._tables)
        return prepared.is_supported and all(
            each.step < 0 and prepared.is_valid(each.parameters) for each in singles(reads)
        )

    def joining_shapes(
        self, entries: Sequence[Entry], sample: Callable[[ScanTable], TableSample]
    ) -> set[int]:
        """Return the ids of the shapes whose reads join the cycle of a batch's writes."""
        n_writes, reads = Counter[int](), dict[int, Shape]()
        for each in entries:
            if not isinstance(each, (Operation, Operations)) or each.shape.table not in self._tables:
                continue
            if each.shape.kind is Kind.READ:
                reads[id(each.shape)] = each.shape
            elif each.shape.kind in (Kind.UPDATE, Kind.DELETE) and self._scanning_plan(each.shape):
                n_writes[each.shape.table] += len(each) if isinstance(each, Operations) else 1
        found = set()
        for key, shape in reads.items():
            plan = self._scanning_plan(shape) if n_writes[shape.table] >= SCANNING_WRITES_MIN else None
            if plan is not None and plan.is_simple:
                peaks = (sample(self._tables[shape.table]).peak(x) for x in plan.comparisons if x.is_point)
                if any(each <= JOINING_SHARE_MAX for each in peaks):
                    found.add(key)
        return found

    def _scanning_plan(self, shape: Shape) -> ShapePlan | None:
        plan = self._shapes.find(shape, self._tables).plan if type(shape) is not JoinShape else None
        if not isinstance(plan, ShapePlan) or plan.fixes_key or names_keys(plan, self._tables[shape.table]):
            return None
        return plan

    def long_shapes(self, entries: Sequence[DataEntry]) -> set[int]:
        """Return the ids of the shapes whose reads are long, in a batch without joins."""
        shapes = {id(each.shape): each.shape for each in entries}
        return {key for key, shape in shapes.items() if self.is_long(shape)}

    def is_long(self, shape: Shape) -> bool:
        """Return whether a shape is a long read of one table."""
        table = self._tables.get(shape.table)
        if shape.kind is not Kind.READ or table is None or not table.ranges or reserves_keys(table):
            return False
        known = self._shapes.find(shape, self._tables)
        plan = known.plan
        if not isinstance(plan, ShapePlan) or plan.fixes_key:
            return False
        if table.n_stored >= self.long_rows:
            return True
        if plan.is_simple:
            return False
        if known.lengthens_strings or (plan.calls and pacing.estimated_calls(plan, table)[1] > SLOW_CALLS):
            return True
        used = [table.dictionaries[each] for each in known.computed_columns & table.dictionaries.keys()]
        from crescando.engine.scan.cycle import LONG_STRING

        return any(each.string_bytes >= SLOW_DICTIONARY_BYTES or each.longest >= LONG_STRING for each in used)


def reason_for_cycle(plan: ShapePlan, table: ScanTable, *, is_long: bool, is_alone: bool) -> str | None:
    """Return why a read from the log runs in a cycle even outside a crowd, or None if it runs as a program.

    A short and simple read shares the cycle of its batch, unless it `is_alone` in that.
    """
    if plan.fixes_key or names_keys(plan, table):
        return "it names its primary keys"
    if kernels.compiled("programs") is None:
        return "the compiled kernels are not loaded"
    gains_little_by_sharing = is_alone or (plan.reduces_rows and not plan.is_simple)
    if is_long or (gains_little_by_sharing and table.n_stored >= PROGRAM_ROWS_MIN):
        return None
    return SHORT


def takes_log(prepared: PreparedShape, n_waiting: int) -> bool:
    """Return whether a read should take the log, if so many of its shape that skipped it are waiting."""
    if prepared.reusing_share > REUSING_SHARE_MIN:
        return False
    if prepared.is_join and prepared.work > TEAM_WORK and prepared.facts.peak_bytes < TEAM_BYTES_MAX:
        return n_waiting >= TEAM
    return n_waiting > WORTH_THE_LOG and (prepared.n_apart <= 0 or not prepared.program_s)


def joins_crowd(prepared: PreparedShape) -> bool:
    """Return whether a read should take the log while more than `CROWD_OF_TABLE` are in progress."""
    is_apart = prepared.is_join or (prepared.n_apart > 0 and bool(prepared.program_s))
    return prepared.work > CROWD_WORK and prepared.reusing_share <= REUSING_SHARE_MIN and not is_apart


def record_cycle(members: Sequence[tuple[PreparedShape | None, int]], seconds: float) -> None:
    """Keep the shapes of a finished cycle apart if their programs would have been faster.

    `members` has the programs of each shape, if any, and the number of its reads.
    """
    known = [(each, n) for each, n in members if each is not None and each.is_supported and each.work]
    if not known or len(known) < len(members):
        return
    expected_s = sum([n * (each.program_s or (each.work + FIXED_WORK) / 1e9) for each, n in known])
    if (lost_share := seconds / expected_s - 1) > 0:
        for prepared, n in known:
            # Work is only a rough estimate of time, so it justifies no more than a measurement.
            prepared.n_apart = round(_REPAYMENT * lost_share * n) if prepared.program_s else n


def _is_crowd(prepared: PreparedShape | None, n_of_shape: int, n_of_table: int) -> bool:
    if prepared is not None and prepared.n_apart > 0:
        return False
    return n_of_shape > CROWD_OF_SHAPE or n_of_table > CROWD_OF_TABLE


def _n_reads(entries: Sequence[DataEntry]) -> int:
    return sum([len(each) if isinstance(each, Operations) else 1 for each in entries])


def _reads_in_progress(
    by_shape: Sequence[Sequence[DataEntry]], pending: Sequence[PendingScan]
) -> Mapping[int, int]:
    """Return the number of reads of each table of a batch, with those that are already deferred."""
    counts = Counter[int]()
    for own in by_shape:
        counts[own[0].shape.table] += _n_reads(own)
    return {table: n + sum([each.n_reads_of(table) for each in pending]) for table, n in counts.items()}


def _prefers_lookups(
    known: KnownShape, table: ScanTable, parameters: tuple[object, ...], n_reads: int
) -> bool:
    """Return whether a read that `names_keys` should take the log, with the other reads of its statement."""
    n_keys = sum([len(each) for each in parameters if isinstance(each, tuple)])
    if n_keys and 2 * sum([x.n_rows for x in table.all_segments() if x.is_indexed]) < table.n_stored:
        known.n_unindexed += 1
        if known.n_unindexed <= SCANS_PER_INDEX:
            return False
    return table.n_stored >= n_keys * ROWS_PER_LOOKUP + (n_reads - 1) * ROWS_PER_LOGGED_READ
