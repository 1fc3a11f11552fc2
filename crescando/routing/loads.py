"""The state of atomic bulk loads, an immutable value inside the Config.

A client begins a load, stages rows directly on the storage processes, and then commits or aborts. This module
validates and applies the logged messages that control a load. Each input *partition* may be staged in several
*attempts*, and the commit names one of them, the *winner*.

Invariants:

- Only this value determines whether a load is open, so all processes agree at each log position.
- Each job's highest committed epoch is recorded, so a repeated commit by any client has no effect.
- A load that can violate a constraint is committed only under the locks that kept its validation true.
- A load ends when the rules that its rows must observe change, so none is validated against outdated ones.
- An invalid message raises `Refusal`.

=========  ===============================================================================
write      effect of the staged rows
=========  ===============================================================================
insert     New rows. For an existing key, the rule ``keep`` retains the old row,
           ``replace`` takes the new one, and ``fail`` rejects the whole load.
upsert     New rows, or new values for the given columns of existing keys.
update     New values for the given columns of existing keys.
delete     The rows with these keys are removed.
overwrite  They replace the table's contents.
=========  ===============================================================================

An insert with the rule ``fail`` can have a *deletion*, and then replaces the rows that match its predicate.
"""

import hashlib
from collections.abc import Iterable, Sequence
from typing import Any, Literal

import msgspec

from crescando.catalog.jobs import MODE_MAX, JobWrite, retained
from crescando.catalog.load_rules import LOAD_LOCKED, LOAD_OUTDATED, LoadRules, load_rules
from crescando.errors import LOAD_GONE, LOAD_PARTLY, Refused
from crescando.routing.base import Refusal
from crescando.routing.control import (
    AbortLoad,
    BeginLoad,
    CloseLoad,
    CommitLoad,
    ExpireLoad,
    HaveLoad,
    LoadMessage,
    PublishLoad,
    RenewLoad,
    SealLoad,
    Winner,
)
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.types import AT_COMMIT, NAMELESS, LoadId, ProcessId

WRITES = ("insert", "upsert", "update", "delete", "overwrite")
RULES = ("fail", "keep", "replace")

LOADS_MAX = 1024
"""Maximum number of open loads. A further `BeginLoad` is refused."""

JOBS_MAX = 1024
"""Number of most recently committed named jobs that are retained; a repeat of an older one commits again.

Engines must not retain more, or they would ignore as a repeat a commit that is new here.
"""

UNNAMED_JOBS_MAX = 256
"""A separate limit for unnamed jobs, so that they do not evict named ones.

An unnamed job is repeated only by a client that lost the reply to its commit.
"""

NAME_MAX = 200
"""Maximum length of a job name, in characters."""

PARTITION_MAX = (1 << 20) - 1
ATTEMPT_MAX = (1 << 42) - 1
"""The largest partition and attempt numbers that applications can use."""

REMOVALS = PARTITION_MAX + 1
"""The further partition that engines accept; see `load_steps.REMOVALS`."""

WINNERS_MAX = 1 << 16
"""Maximum number of input partitions in one load. A commit that names more is refused."""

LEASE_MS_MAX = 30 * 24 * 3_600_000

DELETION_BYTES_MAX = 64 << 10
"""Maximum size of a load's predicate with its values, which enlarge every copy of the Config."""

_ENCODER = msgspec.msgpack.Encoder()

_SENDERS: dict[type, str] = {ExpireLoad: "super", HaveLoad: "storage"}
"""The required sender role of the messages that do not come from clients."""


class Load(msgspec.Struct, frozen=True, array_like=True):
    """An open load. The fields that are not described here are those of `BeginLoad`.

    Attributes
    ----------
    renewals : int
        How often the lease was renewed.
    sealed : bytes
        The digest of the attempts named by `SealLoad`; empty if not sealed.
    is_closed : bool
        Whether staging has ended.
    have : tuple of (ProcessId, bytes)
        The `HaveLoad` receipts: a storage process, and the digest of the attempts that it holds.
    """

    id: LoadId
    table: int
    job: str
    epoch: int
    write: str
    rule: str
    columns: tuple[int, ...]
    lease_ms: int
    renewals: int = 0
    sealed: bytes = b""
    is_closed: bool = False
    have: tuple[tuple[ProcessId, bytes], ...] = ()
    deletion: bytes = b""
    tested: tuple[int, ...] = ()

    @property
    def is_sealed(self) -> bool:
        """Whether its keys are reserved."""
        return bool(self.sealed)


class LoadOrder(msgspec.Struct, frozen=True):
    """An instruction to a storage process: what a logged message does to one load.

    The kind ``repeat`` does nothing, because the job has already committed that epoch. `winners` is set for
    ``commit`` and ``seal``.
    """

    kind: Literal["begin", "commit", "seal", "publish", "abort", "repeat"]
    load: Load
    winners: tuple[Winner, ...] = ()


class Loads(msgspec.Struct, frozen=True, array_like=True):
    """The open loads, oldest first, and the committed jobs.

    `jobs` holds (table, job, highest committed epoch), least recently committed first. `writes` describes
    what they have committed, oldest first.
    """

    open: tuple[Load, ...] = ()
    jobs: tuple[tuple[int, str, int], ...] = ()
    writes: tuple[JobWrite, ...] = ()

    def find(self, load: LoadId) -> Load | None:
        """Return an open load by id, or None."""
        return next((each for each in self.open if each.id == load), None)

    def committed(self, table: int, job: str) -> int | None:
        """Return the highest epoch that a job has committed into a table, or None."""
        return next((epoch for t, name, epoch in self.jobs if (t, name) == (table, job)), None)

    def is_repeat(self, table: int, job: str, epoch: int) -> bool:
        """Return whether a job has already committed this epoch or a later one."""
        if epoch == AT_COMMIT:
            return False
        committed = self.committed(table, job)
        return committed is not None and committed >= epoch

    def writes_of(self, table: int, job: str) -> tuple[JobWrite, ...]:
        """Return the retained records of a job's epochs."""
        return tuple(each for each in self.writes if (each.table, each.job) == (table, job))

    def without_tables(self, tables: tuple[TableSchema, ...], before: tuple[TableSchema, ...] = ()) -> Loads:
        """Return the state after a catalog change, without the loads and jobs of dropped tables.

        Loads are also aborted if they lose a column, or if their rules differ from those in `before`.
        """
        left = {table.id: table for table in tables}
        old = left | {table.id: table for table in before}
        after = Loads(
            tuple(x for x in self.open if x.table in left and _survives(x, old[x.table], left[x.table])),
            tuple(job for job in self.jobs if job[0] in left),
            tuple(write for write in self.writes if write.table in left),
        )
        return self if after == self else after

    def check(self, body: LoadMessage, role: str, tables: tuple[TableSchema, ...]) -> None:
        """Raise `Refusal` if a load message from a sender of this role must not take effect."""
        if role != _SENDERS.get(type(body), "client"):
            raise Refusal(f"a {role} may not submit {type(body).__name__}")
        known = {table.id: table for table in tables}
        match body:
            case BeginLoad():
                self._check_begin(body, known.get(body.table))
            case CommitLoad() | SealLoad() | PublishLoad():
                if not self.is_repeat(body.table, body.job, body.epoch):
                    ended = self._require_open(body.load)
                    _check_lock(body.lock, ended, known[ended.table], tables)
                    self._check_end(body, ended)
            case ExpireLoad(load, renewals):
                if self._require_open(load).renewals != renewals:
                    raise Refusal("the load's lease was renewed")
            case HaveLoad(load):
                if not self._require_open(load).is_closed:
                    raise Refusal(f"load {load} is not closed")
            case RenewLoad(load) | AbortLoad(load) | CloseLoad(load):
                self._require_open(load)

    def _require_open(self, load: LoadId) -> Load:
        found = self.find(load)
        if found is None:
            raise Refusal(f"{LOAD_GONE}: {load}")
        return found

    def check_held(self, body: CommitLoad | SealLoad, holders: Iterable[ProcessId]) -> None:
        """Raise `Refusal` unless all `holders` have confirmed that they hold the winners' data.

        This ensures that no storage process has to wait for data while executing a commit.
        """
        if self.is_repeat(body.table, body.job, body.epoch):
            return
        wanted = digest_of(winner[:2] for winner in body.winners)
        have = {process for process, attempts in self._require_open(body.load).have if attempts == wanted}
        lacking = sorted(set(holders) - have)
        if lacking:
            raise Refusal(f"{LOAD_PARTLY}: {', '.join(map(str, lacking))}")

    def _check_begin(self, body: BeginLoad, table: TableSchema | None) -> None:
        if table is None:
            raise Refusal(f"no table has the id {body.table}")
        if body.version != table.version:
            raise Refusal(f"table {table.name!r} {LOAD_OUTDATED}")
        if table.view:
            raise Refusal(Refused.LOAD_INTO_VIEW(view=table.name))
        if table.followed:
            raise Refusal(Refused.FOLLOWED(table=table.name))
        if body.write not in WRITES or body.rule not in RULES:
            raise Refusal(f"loads do not support write mode {body.write!r} with rule {body.rule!r}")
        if not 0 < len(body.job) <= NAME_MAX:
            raise Refusal(f"a job name must have 1 to {NAME_MAX} characters")
        if not 0 < body.lease_ms <= LEASE_MS_MAX:
            raise Refusal(f"a lease must last 1 to {LEASE_MS_MAX} ms")
        if body.write != "insert" and not table.declared_key and body.write != "overwrite":
            raise Refusal(f"table {table.name!r} has no primary key to {body.write} by")
        _check_columns(body.columns, table)
        _check_deletion(body, table)
        n_left = sum(not _is_superseded(load, body) for load in self.open)
        if n_left >= LOADS_MAX and not self.is_repeat(body.table, body.job, body.epoch):
            raise Refusal(f"{LOADS_MAX} loads are open; commit or abort some")

    def _check_end(self, body: CommitLoad | SealLoad | PublishLoad, load: Load) -> None:
        """Require the load's own job and epoch, valid winners, and sealing exactly for the rule ``fail``."""
        if body.epoch == AT_COMMIT or not 0 < len(body.job) <= NAME_MAX:
            raise Refusal(f"ending load {load.id} requires a valid job name and epoch")
        if not isinstance(body, SealLoad) and body.fingerprint and len(body.fingerprint.mode) > MODE_MAX:
            raise Refusal(f"the fingerprint of load {load.id} is invalid")
        named = _named(load, body)
        if (body.table, body.job, body.epoch) != (named.table, named.job, named.epoch):
            raise Refusal(f"load {load.id} belongs to another table, job or epoch")
        if isinstance(body, PublishLoad):
            if not load.is_sealed:
                raise Refusal(f"load {load.id} is not sealed")
            return
        attempts = digest_of(winner[:2] for winner in body.winners)
        if load.is_sealed and not (isinstance(body, SealLoad) and load.sealed == attempts):
            raise Refusal(f"load {load.id} is sealed with different attempts; publish or abort it")
        if isinstance(body, SealLoad) != (load.write == "insert" and load.rule == "fail"):
            raise Refusal(
                "a load with rule 'fail' must be sealed and published; any other load must be committed"
            )
        partitions = [winner.partition for winner in body.winners]
        if len(partitions) > WINNERS_MAX or partitions != sorted(set(partitions)):
            raise Refusal(f"a load can have at most {WINNERS_MAX} partitions, each named once, in order")
        if any(not _is_attempt(*winner[:2]) for winner in body.winners):
            # Engines would reject the commit and keep the staged rows forever, although the load has ended.
            raise Refusal(
                f"partition numbers must be between 0 and {PARTITION_MAX}, and attempt numbers between 0 "
                f"and {ATTEMPT_MAX}"
            )

    def after(self, body: LoadMessage, at: LoadId) -> Loads:
        """Return the state after a message that passed `check`; `at` identifies the message."""
        match body:
            case BeginLoad():
                if self.is_repeat(body.table, body.job, body.epoch):
                    return self
                load = Load(
                    at, body.table, body.job, body.epoch, body.write, body.rule, body.columns, body.lease_ms
                )
                load = msgspec.structs.replace(load, deletion=body.deletion, tested=body.tested)
                others = (each for each in self.open if not _is_superseded(each, body))
                return self._with_open(*others, load)
            case RenewLoad(load_id):
                return self._changed(load_id, is_renewed=True)
            case SealLoad(load_id) if not self.is_repeat(body.table, body.job, body.epoch):
                sealed = digest_of(winner[:2] for winner in body.winners)
                return self._changed(load_id, is_renewed=True, sealed=sealed)
            case CloseLoad(load_id):
                return self._changed(load_id, is_closed=True)
            case HaveLoad(load_id, attempts):
                have = self._require_open(load_id).have
                receipt = at.sender, attempts
                return self if receipt in have else self._changed(load_id, have=(*have, receipt))
            case AbortLoad(load_id) | ExpireLoad(load_id) | SealLoad(load_id):
                return self._with_open(*(load for load in self.open if load.id != load_id))
            case CommitLoad() | PublishLoad():
                return self._committed(body)

    def _with_open(self, *loads: Load) -> Loads:
        return Loads(loads, self.jobs, self.writes)

    def _changed(self, load_id: LoadId, *, is_renewed: bool = False, **changes: Any) -> Loads:
        """Return the state with one load's fields changed and, optionally, its lease renewed."""
        return self._with_open(
            *(
                load
                if load.id != load_id
                else msgspec.structs.replace(load, renewals=load.renewals + is_renewed, **changes)
                for load in self.open
            )
        )

    def _committed(self, body: CommitLoad | PublishLoad) -> Loads:
        """End a load, record its epoch, and abort its job's open loads up to that epoch."""
        others = self._with_open(*(load for load in self.open if load.id != body.load))
        load = self.find(body.load)
        if load is None or self.is_repeat(body.table, body.job, body.epoch):
            return others
        load = _named(load, body)
        job = load.table, load.job, load.epoch
        jobs = _trim_jobs((*(known for known in self.jobs if known[:2] != job[:2]), job))
        writes = self.writes
        if body.fingerprint is not None:
            writes += (JobWrite(*job, self.committed(load.table, load.job), body.fingerprint),)
        left = tuple(each for each in others.open if not _is_superseded(each, load))
        return Loads(left, jobs, retained(writes, jobs))

    def orders(self, body: object, after: Loads) -> tuple[LoadOrder, ...]:
        """Return the instructions that result from a message, given the state after it."""
        found: list[LoadOrder] = []
        if isinstance(body, (CommitLoad, SealLoad, PublishLoad)) and self.is_repeat(
            body.table, body.job, body.epoch
        ):
            repeated = Load(body.load, body.table, body.job, body.epoch, "", "", (), 0)
            found.append(LoadOrder("repeat", repeated))
            body = None
        remaining = {load.id: load for load in after.open}
        for load in self.open:
            if isinstance(body, SealLoad) and load.id == body.load and load.id in remaining:
                found.append(LoadOrder("seal", _named(load, body), body.winners))
            elif load.id in remaining:
                continue
            elif isinstance(body, CommitLoad) and load.id == body.load:
                found.append(LoadOrder("commit", _named(load, body), body.winners))
            elif isinstance(body, PublishLoad) and load.id == body.load:
                found.append(LoadOrder("publish", _named(load, body)))
            else:
                found.append(LoadOrder("abort", load))
        # Aborts come first, because they release reserved keys that a commit may need.
        found.sort(key=lambda order: order.kind != "abort")
        known = {load.id for load in self.open}
        return (*found, *(LoadOrder("begin", load) for load in after.open if load.id not in known))


NO_LOADS = Loads()


def _rules_of(load: Load, table: TableSchema) -> LoadRules:
    names = [column.name for column in table.columns if column.id in load.columns]
    return load_rules(table, load.write, load.rule, names, replaces=bool(load.deletion))


def _survives(load: Load, old: TableSchema, new: TableSchema) -> bool:
    """Return whether a load can continue after its table's definition has changed from `old` to `new`."""
    if not all(map(new.column_by_id, load.columns)):
        return False
    if _types(old, load.tested) != _types(new, load.tested):
        return False
    rules = _rules_of(load, old)
    if rules != _rules_of(load, new):
        return False
    # Validation finds columns by name.
    if rules.has_constraints and (
        old.name != new.name or any(_is_renamed(each, new) for each in old.columns)
    ):
        return False
    # Keys stay reserved only under the lock: they would make the next validated load lose single rows.
    if rules and load.is_sealed and old.locked_by != new.locked_by:
        return False
    return load.write == "delete" or (_defaults(old) == _defaults(new) and _required(new) <= _required(old))


def _types(table: TableSchema, columns: tuple[int, ...]) -> dict[int, DataType]:
    return {each.id: each.type for each in table.columns if each.id in columns}


def _is_renamed(column: ColumnDef, table: TableSchema) -> bool:
    return (table.column_by_id(column.id) or column).name != column.name


def _defaults(table: TableSchema) -> list[object]:
    return [
        (x.id, x.default or x.generated, x.identity)
        for x in table.columns
        if x.default or x.identity or x.generated
    ]


def _required(table: TableSchema) -> set[int]:
    return {each.id for each in table.columns if not each.nullable}


def _check_lock(lock: int | None, load: Load, table: TableSchema, tables: tuple[TableSchema, ...]) -> None:
    """Raise `Refusal` unless a commit holds the locks that it needs, and no other lock is in its way.

    Locking and unlocking change a table's version, so `lock` is a fencing token. Unlike the sender's name, it
    proves that the lock was held throughout, and by this commit rather than another thread of the process.
    """
    if not (lock or table.has_rules or load.deletion):
        return
    if lock is None and table.locked_by is None:
        raise Refusal(f"table {table.name!r} has constraints or defaults; upgrade the client to load it")
    rules = _rules_of(load, table)
    if not (lock or rules or table.locked_by):
        return
    if table.locked_by is None or lock != table.version:
        raise Refusal(f"{LOAD_LOCKED} of table {table.name!r}")
    related = rules.related
    for other in tables:
        if other.name in related and other.locked_by != table.locked_by:
            raise Refusal(f"{LOAD_LOCKED} of table {other.name!r}")


def _named(load: Load, end: CommitLoad | SealLoad | PublishLoad) -> Load:
    """Fill in the job and epoch of a load that left them to be named at its commit."""
    if load.epoch != AT_COMMIT:
        return load
    return msgspec.structs.replace(load, job=end.job, epoch=end.epoch)


def _is_superseded(load: Load, by: Load | BeginLoad) -> bool:
    """Return whether `by` belongs to the same job as `load` and has an equal or later epoch."""
    return (load.table, load.job) == (by.table, by.job) and load.epoch <= by.epoch


def _trim_jobs(jobs: Sequence[tuple[int, str, int]]) -> tuple[tuple[int, str, int], ...]:
    """Keep the most recent named and unnamed jobs, up to their limits."""
    unnamed = [job for job in jobs if job[1].startswith(NAMELESS)]
    named = [job for job in jobs if not job[1].startswith(NAMELESS)]
    kept = {*named[-JOBS_MAX:], *unnamed[-UNNAMED_JOBS_MAX:]}
    return tuple(job for job in jobs if job in kept)


def _is_attempt(partition: int, attempt: int) -> bool:
    return 0 <= partition <= REMOVALS and 0 <= attempt <= ATTEMPT_MAX


def digest_of(attempts: Iterable[tuple[int, int]]) -> bytes:
    """Return the digest of (partition, attempt) pairs, which must be sorted by partition."""
    return hashlib.blake2b(_ENCODER.encode(list(attempts)), digest_size=16).digest()


def _check_deletion(body: BeginLoad, table: TableSchema) -> None:
    if body.deletion and (body.write, body.rule) != ("insert", "fail"):
        raise Refusal("only an insert with the rule 'fail' can replace the rows that match a predicate")
    if len(body.deletion) > DELETION_BYTES_MAX:
        raise Refusal(
            f"replace_where of table {table.name!r} exceeds {DELETION_BYTES_MAX >> 10} KiB with its values; "
            "use a range instead of a list, or split the load"
        )
    if body.tested:
        _check_columns(body.tested, table)


def _check_columns(columns: tuple[int, ...], table: TableSchema) -> None:
    known = {column.id for column in table.columns}
    if not columns or len(set(columns)) != len(columns) or not known.issuperset(columns):
        raise Refusal(f"table {table.name!r} lacks a column that the load writes, or a column is named twice")
