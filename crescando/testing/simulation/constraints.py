"""One seed of racing writes, cascades and bulk loads on tables with constraints, under faults and moves.

The values come from small domains, so that most statements collide. Auditors read snapshots throughout, and
check each against a direct statement of the constraints that shares no code with their enforcement.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count
from typing import Any

from crescando.client.expressions.expression import col
from crescando.client.store import Session
from crescando.constraints import Check, ForeignKey, Identity, Unique
from crescando.errors import ConstraintError, DeadlineError, OperationError, RowsRejectedError
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.testing.checks.checkers import Violations
from crescando.testing.harness.faults import Fault
from crescando.testing.harness.verdict import Verdict
from crescando.testing.simulation.applications import PAUSE_S, TIMEOUT_S
from crescando.testing.simulation.session_runs import APPLICATIONS, SessionRun
from crescando.testing.simulation.sessions import SimulatedBackend

_REFUSALS = ("refused_unique", "refused_check", "refused_foreign_key", "refused_loads")
CONSTRAINT_SITUATIONS = ("writes", "transactions", "loads", "audits", "moves", *_REFUSALS)

Tables = Mapping[str, Sequence[tuple[Any, ...]]]


def _columns(first: ColumnDef, *names: str) -> tuple[ColumnDef, ...]:
    return first, *(ColumnDef(name, DataType.INT64) for name in (*names, "tag"))


_KEY = ColumnDef("k", DataType.INT64, False)
_SCHEMAS = (
    TableSchema(
        "parents", _columns(_KEY, "u", "n"), "k", ("k",), constraints=(Unique(("u",)), Check('"n" >= 0'))
    ),
    TableSchema(
        "children",
        _columns(_KEY, "owner", "sponsor"),
        "k",
        ("k",),
        constraints=(
            ForeignKey(("owner",), "parents", on_delete="cascade", on_update="cascade"),
            ForeignKey(("sponsor",), "parents", ("u",), on_delete="set null"),
        ),
    ),
    TableSchema(
        "notes",
        _columns(ColumnDef("k", DataType.INT64, False, identity=Identity()), "child", "page"),
        "k",
        constraints=(ForeignKey(("child",), "children"), Unique(("child", "page"))),
    ),
)
_NAMES = tuple(each.name for each in _SCHEMAS)


def broken_constraints(tables: Tables) -> Iterator[str]:
    """Describe each constraint that the rows violate."""
    parents, children, notes = (tables[name] for name in _NAMES)

    def values(rows: Sequence[tuple[Any, ...]], *indices: int) -> list[tuple[Any, ...]]:
        return [each for row in rows if None not in (each := tuple(row[at] for at in indices))]

    unique = {"parents.u": values(parents, 1), "notes": values(notes, 1, 2), "notes.k": values(notes, 0)}
    for name, found in unique.items():
        yield from (f"unique: {name} repeats {x}" for x, n_rows in Counter(found).items() if n_rows > 1)
    yield from (f"check: parents.n is {n}" for (n,) in values(parents, 2) if n < 0)
    for name, used, present in (
        ("children.owner", values(children, 1), values(parents, 0)),
        ("children.sponsor", values(children, 2), values(parents, 1)),
        ("notes.child", values(notes, 1), values(children, 0)),
    ):
        yield from (f"foreign key: {name} has {each}" for each in used if each not in present)


@dataclass(slots=True)
class _Findings:
    """What all applications share. Each statement marks the rows that it inserts with its own tag."""

    tags: Iterator[int] = field(default_factory=count)
    failed: set[int] = field(default_factory=set)
    """The tags of statements that reported that they had no effect."""
    seen: set[int] = field(default_factory=set)
    violations: list[str] = field(default_factory=list)
    is_ending: bool = False


class _Application:
    """Writers and an auditor on one session, whose writes thus also wait for its own locks."""

    def __init__(self, connection: SimulatedBackend, findings: _Findings) -> None:
        self._findings, self._count = findings, connection.world.count
        self._rng = random.Random(connection.rng.random())
        self._session: Session = connection.session(lambda _: None, TIMEOUT_S)

    async def _wait_for_tables(self) -> None:
        while True:
            with suppress(OperationError):
                if set(await self._session.tables_nowait()) == set(_NAMES):
                    return
            await asyncio.sleep(PAUSE_S)

    async def write(self) -> None:
        """Write until the run ends."""
        await self._wait_for_tables()
        kinds: dict[str, Callable[[int], Awaitable[object]]] = {
            "writes": lambda tag: self._statement(self._session, tag),
            "transactions": self._transaction,
            "loads": self._load,
        }
        while not self._findings.is_ending:
            tag, (kind,) = next(self._findings.tags), self._rng.choices(list(kinds), (16, 4, 1))
            try:
                await kinds[kind](tag)
                self._count(kind)
            except OperationError as error:
                if isinstance(error, ConstraintError):
                    self._count("refused_" + ("loads" if kind == "loads" else error.kind.replace(" ", "_")))
                if error.applied == "no":
                    self._findings.failed.add(tag)
            await asyncio.sleep(self._rng.choice((0.0, self._rng.expovariate(4 / PAUSE_S))))

    def _rows(self, table: str, tag: int) -> list[dict[str, Any]]:
        rng = self._rng

        def value() -> int | None:
            return None if rng.random() < 0.2 else rng.randrange(5)

        def row(key: int) -> dict[str, Any]:
            if table == "parents":
                return {"k": key, "u": value(), "n": rng.randrange(-1, 6)}
            if table == "children":
                return {"k": key, "owner": value(), "sponsor": rng.choice((None, value()))}
            return {"child": value(), "page": rng.randrange(2)}

        return [{**row(key), "tag": tag} for key in rng.sample(range(6), rng.choice((1, 1, 2)))]

    def _statement(self, source: Any, tag: int) -> Any:
        rng = self._rng
        name, kind = rng.choice(_NAMES), rng.random()
        table, where = source.table(name), col("child" if name == "notes" else "k") == rng.randrange(6)
        if kind < 0.5:
            return (table.upsert if kind < 0.1 and name != "notes" else table.insert)(self._rows(name, tag))
        if kind < 0.75:
            return table.delete(where)
        if name == "parents" and kind < 0.85:
            return table.update(col("k") >= rng.randrange(6), {"n": col("n") - 2})
        column = rng.choice(
            {"parents": ("k", "u"), "children": ("owner", "sponsor"), "notes": ("child",)}[name]
        )
        return table.update(where, {column: rng.randrange(5)})

    async def _transaction(self, tag: int) -> None:
        async def function(transaction: Any) -> None:
            for _ in range(self._rng.randint(1, 3)):
                with suppress(RowsRejectedError):
                    await self._statement(transaction, tag)
                await asyncio.sleep(self._rng.choice((0.0, 0.02)))

        level = self._rng.choice((None, "repeatable read", "read committed"))
        await self._session.run_transaction_async(function, isolation=level)

    async def _load(self, tag: int) -> None:
        name = self._rng.choice(_NAMES[:2])
        options: Any = self._rng.choice(({}, {"rule": "keep"}))
        load = await self._session.begin_load_nowait(name, job=f"load {tag}", lease_s=2.0, **options)
        try:
            part = self._session.stage(load.ticket, 0, 0)
            part.write(self._rows(name, tag), 0.0)
            while True:
                with suppress(DeadlineError):
                    receipt = part.finish(0.0)
                    break
                await asyncio.sleep(0.01)
            await load.commit_nowait([receipt])
        finally:
            with suppress(OperationError):
                await load.abort_nowait()

    async def audit(self) -> None:
        """Check snapshots until the run has ended and one more has been read."""
        await self._wait_for_tables()
        is_done = False
        while not is_done:
            is_last = self._findings.is_ending
            with suppress(OperationError):
                async with self._session.begin(read_only=True) as snapshot:
                    reads = [snapshot.table(name).select_nowait() for name in _NAMES]
                    tables = {name: (await read).rows() for name, read in zip(_NAMES, reads, strict=True)}
                self._findings.violations += broken_constraints(tables)
                self._findings.seen.update(row[-1] for rows in tables.values() for row in rows)
                self._count("audits")
                is_done = is_last
            await asyncio.sleep(self._rng.uniform(0, PAUSE_S))


def run_constraint_seed(seed: int, *, faults: Sequence[Fault] | None = None) -> Verdict:
    """Run one seed, under its own fault schedule or the given one."""
    return _ConstraintRun(seed).verdict(faults)


class _ConstraintRun(SessionRun):
    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self._findings = _Findings()

    def _launch(self, name: str) -> None:
        connection = self._running[name] = SimulatedBackend(self.world, name)
        application = _Application(connection, self._findings)
        for program in (application.write(), application.write(), application.audit()):
            connection.loop.spawn(program)

    def execute(self, faults: Sequence[Fault]) -> Violations:
        findings = self._findings
        for name in APPLICATIONS:
            self._launch(name)
        tables = list(map(self._running[APPLICATIONS[0]].create_table, _SCHEMAS))
        violations = self._wait(lambda: all(table.done() for table in tables), "the tables do not exist")
        self._endure(faults)
        findings.is_ending = True
        violations += self._wait(lambda: self._is_finished(3), "a write or a ring change is still pending")
        last = self._running[APPLICATIONS[0]]
        last.loop.spawn(_Application(last, findings).audit())
        violations += self._wait(lambda: self._is_finished(4), "the final state cannot be read")
        violations += self._wait(
            lambda: not any(each.locked_by for each in self.world.newest().tables), "a table is still locked"
        )
        self._end()
        partial = [f"atomicity: failed statement {tag} left rows" for tag in findings.failed & findings.seen]
        return [*self.world.failures, *dict.fromkeys(findings.violations), *partial, *violations]
