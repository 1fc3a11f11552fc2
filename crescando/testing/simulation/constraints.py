"""One seed of racing writes, cascades, bulk loads and DDL on tables with constraints, under faults and moves.

The values come from small domains, so that most statements collide. Each of three clients also reads
snapshots throughout, and checks them with `constraint_audit` and against what statements have reported.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from importlib import import_module
from itertools import count
from typing import Any

from crescando.cluster.session.store import Session
from crescando.errors import (
    ConstraintError,
    DeadlineError,
    OperationError,
    RowsRejectedError,
    SpecError,
    StatementError,
)
from crescando.expressions.expression import col
from crescando.schema import DataType
from crescando.testing.checks.checkers import Violations
from crescando.testing.harness.faults import Fault
from crescando.testing.harness.verdict import Verdict
from crescando.testing.simulation.applications import PAUSE_S, TIMEOUT_S
from crescando.testing.simulation.constraint_audit import (
    ADDED_VALUE,
    NAMES,
    OPTIONAL_CONSTRAINTS,
    REJECTED_KEY,
    SCHEMAS,
    TAG,
    Tables,
    broken_constraints,
    broken_counters,
    broken_definitions,
)
from crescando.testing.simulation.references import as_reference, has_references
from crescando.testing.simulation.session_runs import SessionRun
from crescando.testing.simulation.sessions import SimulatedBackend

_REFUSALS = ("refused_unique", "refused_check", "refused_foreign_key", "refused_loads", "refused_ddl")
_DDL = ("rewrites", "added_columns", "added_constraints", "dropped_constraints", "truncations")
CONSTRAINT_SITUATIONS = ("writes", "transactions", "loads", "entries", "audits", "moves", *_DDL, *_REFUSALS)

_CLIENTS = ("c1", "c2", "c3")
_LINKED = NAMES[:3]
"""The tables whose rows collide; each is referenced by the next."""

_KEY_SPACING = 1_000_000
"""The distance between supplied identity keys, which generated ones never cover."""


@dataclass(slots=True)
class _Findings:
    """What all applications share. Each statement marks the rows that it inserts with its own tag."""

    tags: Iterator[int] = field(default_factory=count)
    failed: set[int] = field(default_factory=set)
    """The tags of statements that reported that they had no effect."""
    succeeded: set[int] = field(default_factory=set)
    entries: set[int] = field(default_factory=set)
    """The tags of the acknowledged rows of ``entries``, which every later snapshot must have."""
    truncated: dict[str, frozenset[int]] = field(default_factory=dict)
    """By table, the tags that had succeeded when an acknowledged TRUNCATE began."""
    seen: set[int] = field(default_factory=set)
    latest: Tables = field(default_factory=dict)
    violations: list[str] = field(default_factory=list)
    is_ending: bool = False


class _Application:
    """Writers, DDL and an auditor on one session, whose writes thus also wait for its own locks."""

    def __init__(self, connection: SimulatedBackend, findings: _Findings) -> None:
        self._findings, self._count, self._loop = findings, connection.world.count, connection.loop
        self._rng = random.Random(connection.rng.random())
        self._session: Session = connection.session(lambda _: None, TIMEOUT_S)

    async def wait_for_tables(self) -> None:
        while True:
            with suppress(OperationError):
                if set(await self._session.tables_nowait()) == set(NAMES):
                    return
            await asyncio.sleep(PAUSE_S)

    async def write(self) -> None:
        """Write until the run ends."""
        await self.wait_for_tables()
        kinds: dict[str, Callable[[int], Awaitable[object]]] = {
            "writes": lambda tag: self._statement(self._session, tag),
            "transactions": self._transaction,
            "loads": lambda tag: self._load(name := self._rng.choice(_LINKED[:2]), self._rows(name, tag)),
            "entries": self._entry,
        }
        while not self._findings.is_ending:
            tag, (kind,) = next(self._findings.tags), self._rng.choices(list(kinds), (16, 4, 1, 6))
            try:
                await kinds[kind](tag)
                self._count(kind)
                self._findings.succeeded.add(tag)
            except StatementError:  # DDL has changed the table.
                self._count("outdated")
                self._findings.failed.add(tag)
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
        name, kind = rng.choice(_LINKED), rng.random()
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

    async def _entry(self, tag: int) -> None:
        """Insert a row with a generated key, a supplied one, or one that must not move the counter."""
        rng, session = self._rng, self._session
        row = {"k": rng.choice((None, None, (tag + 1) * _KEY_SPACING)), "previous": None, "n": 0, "tag": tag}
        fault = rng.choice(({}, {}, {}, {"n": -1}, {"previous": -1}))
        row |= {**fault, "k": REJECTED_KEY} if fault else {}

        async def function(transaction: Any) -> None:
            await transaction.table("entries").insert(row)

        way = rng.random()
        if way < 0.1:
            transaction = session.begin()
            try:
                await transaction.table("entries").insert(row | {"k": REJECTED_KEY})
            finally:
                transaction.rollback()
                self._findings.failed.add(tag)
            return
        if way < 0.2 and row["k"] is not None:
            await self._load("entries", [row])
        else:
            await (session.run_transaction_async(function) if way < 0.4 else function(session))
        self._findings.entries.add(tag)

    async def _load(self, name: str, rows: list[dict[str, Any]]) -> None:
        options: Any = self._rng.choice(({}, {"rule": "keep"}))
        job = f"load {rows[0]['tag']}"
        load = await self._session.begin_load_nowait(name, job=job, lease_s=2.0, **options)
        try:
            part = self._session.stage(load.ticket, 0, 0)
            part.write(rows, 0.0)
            while True:
                with suppress(DeadlineError):
                    receipt = part.finish(0.0)
                    break
                await asyncio.sleep(0.01)
            await load.commit_nowait([receipt])
        finally:
            with suppress(OperationError):
                await load.abort_nowait()

    async def alter(self) -> None:
        """Run DDL until the run ends."""
        await self.wait_for_tables()
        while True:
            await asyncio.sleep(self._rng.uniform(0, 8 * PAUSE_S))
            if self._findings.is_ending:
                return
            try:
                await (self._truncate() if self._rng.random() < 0.2 else self._alter())
            except ConstraintError:
                self._count("refused_ddl")
            except (
                OperationError,
                SpecError,
                StatementError,
            ):  # Another client may have made the same change.
                self._count("failed_ddl")

    async def _alter(self) -> None:
        rng = self._rng
        kind = rng.choice(("rewrites", "added_columns", "added_constraints", "added_constraints"))
        name = rng.choice(_LINKED if kind == "added_constraints" else NAMES)
        schema = self._session.schemas()[name]
        if kind == "rewrites":
            column = rng.choice(schema.columns[1 : TAG + 1])
            actions = [f"ALTER {column.name} TYPE {'int' if column.type is DataType.INT64 else 'bigint'}"]
        elif kind == "added_columns":
            is_added = "added" in schema.column_names
            actions = ["DROP added" if is_added else f"ADD added int NOT NULL DEFAULT {ADDED_VALUE}"]
        elif any(each in schema.constraint_names for each in OPTIONAL_CONSTRAINTS[name]):
            kind, actions = (
                "dropped_constraints",
                [f"DROP CONSTRAINT {x}" for x in OPTIONAL_CONSTRAINTS[name]],
            )
        else:
            actions = [f"ADD CONSTRAINT {x} {text}" for x, text in OPTIONAL_CONSTRAINTS[name].items()]
        await self._loop.run_blocking(partial(self._session.sql, f"ALTER TABLE {name} {', '.join(actions)}"))
        self._count(kind)

    async def _truncate(self) -> None:
        first, earlier = self._rng.randrange(len(_LINKED)), frozenset(self._findings.succeeded)
        statement = f"TRUNCATE {_LINKED[first]} CASCADE"
        if self._rng.random() < 0.5:
            await self._loop.run_blocking(partial(self._session.sql, statement))
        else:
            await self._loop.run_blocking(partial(self._session.run_transaction, lambda x: x.sql(statement)))
        for name in _LINKED[first:]:
            self._findings.truncated[name] = earlier | self._findings.truncated.get(name, frozenset())
        self._count("truncations")

    async def audit(self) -> None:
        """Check snapshots until the run has ended and one more has been read."""
        await self.wait_for_tables()
        is_done = False
        while not is_done:
            is_last = self._findings.is_ending
            with suppress(OperationError):
                await self._audit_snapshot()
                self._count("audits")
                is_done = is_last
            await asyncio.sleep(self._rng.uniform(0, 1.5 * PAUSE_S))

    async def _audit_snapshot(self) -> None:
        findings = self._findings
        entries, truncated = set(findings.entries), dict(findings.truncated)
        async with self._session.begin(read_only=True) as snapshot:
            reads = [snapshot.table(name).select_nowait() for name in NAMES]
            tables = {name: (await read).rows() for name, read in zip(NAMES, reads, strict=True)}
            schemas = snapshot._dispatcher.catalog()
        declared = frozenset(each for name in NAMES for each in schemas[name].constraint_names)
        findings.violations += [*broken_constraints(tables, declared), *broken_definitions(tables, declared)]
        tags = {name: {row[TAG] for row in rows} for name, rows in tables.items()}
        findings.violations += (f"lost: entry {tag} is missing" for tag in sorted(entries - tags["entries"]))
        for name, earlier in truncated.items():
            findings.violations += (
                f"truncation: {name} kept rows of {x}" for x in sorted(earlier & tags[name])
            )
        findings.seen.update(*tags.values())
        findings.latest = tables


def run_constraint_seed(seed: int, *, faults: Sequence[Fault] | None = None) -> Verdict:
    """Run one seed, under its own fault schedule or the given one."""
    return _ConstraintRun(seed).verdict(faults)


class _ConstraintRun(SessionRun):
    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self._findings = _Findings()
        import_module("crescando.query.executor")  # `client_clock` covers only imported modules.

    def _launch(self, name: str) -> None:
        connection = self._running[name] = SimulatedBackend(
            self.world, name, takes_locks=self.world.seed % 5 == 4
        )
        application = _Application(connection, self._findings)
        for program in (application.write(), application.write(), application.alter(), application.audit()):
            connection.loop.spawn(program)

    def execute(self, faults: Sequence[Fault]) -> Violations:
        findings = self._findings
        for name in _CLIENTS:
            self._launch(name)
        first, *others = SCHEMAS
        schemas = as_reference(first) if has_references(self.world.seed) else first, *others
        tables = list(map(self._running[_CLIENTS[0]].ddl.create_table, schemas))
        violations = self._wait(lambda: all(table.done() for table in tables), "the tables do not exist")
        self._endure(faults)
        findings.is_ending = True
        violations += self._wait(
            lambda: self._is_finished(4), "a statement or a ring change is still pending"
        )
        last = self._running[_CLIENTS[0]]
        last.loop.spawn(_Application(last, findings).audit())
        violations += self._wait(lambda: self._is_finished(5), "the final state cannot be read")
        violations += self._wait(
            lambda: not any(each.locked_by or each.is_hidden for each in self.world.newest().tables),
            "a table is still locked, or its copy remains",
        )
        violations += broken_counters(findings.latest, self.world.newest().catalog)
        self._end()
        partial = [f"atomicity: failed statement {tag} left rows" for tag in findings.failed & findings.seen]
        return [*self.world.failures, *dict.fromkeys(findings.violations), *partial, *violations]
