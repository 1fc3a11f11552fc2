"""Check a storage engine by running it in lockstep with the reference engine.

`check_engine` applies one random workload to the engine and to `KvEngine`, and compares all results
regardless of row order. Optional capabilities are checked only if the engine offers them.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, cast

from msgspec.structs import replace

from crescando.compute.expressions.aggregate import finish
from crescando.compute.statement.load_steps import (
    NO_EPOCH,
    Abort,
    Begin,
    Commit,
    LoadRule,
    LoadWork,
    LoadWrite,
    Publish,
    Seal,
    Stage,
)
from crescando.compute.statement.operations import Entry
from crescando.compute.statement.shape import Column
from crescando.engine.base import Engine, Image, Partials, PinnedQueries, PinnedTables, Results, Rows, Strips
from crescando.engine.changes import HAS_AFTER, HAS_BEFORE, Captured
from crescando.engine.kv import KvEngine
from crescando.engine.parallel import SERIAL
from crescando.engine.plugin import capabilities, create_engine
from crescando.registry import Choice, select
from crescando.schema import TableSchema
from crescando.testing.conformance.engine_workload import EngineWorkload, select_all
from crescando.testing.conformance.rules import ConformanceError
from crescando.types import FULL_RING, KeyRange, Scope

_QUARTERS = tuple(KeyRange(n << 62, ((n + 1) << 62) - 1) for n in range(4))
_SUBRANGES = 3
_CALLS_MAX = 10_000
"""Bounds a pinned read that makes no progress."""


def check_engine(
    engine: Choice, *, seeds: Iterable[int] = range(3), node: str = "s1", all_types: bool = False
) -> frozenset[str]:
    """Check the required contract and every capability that an engine has; return those capabilities.

    Parameters
    ----------
    engine : str, callable or plugin
        As for ``crescando.open(engine=...)``.
    seeds : iterable of int
        Each seed runs a random workload on a new engine.
    node : str
        The node name for the engine's ``open`` method.
    all_types : bool
        Add a column of every type, including times, intervals, wide decimals, addresses and arrays.

    Raises
    ------
    ConformanceError
        If the engine raises or differs from the reference. ``rule`` is ``execution``, ``catalog``,
        ``key ranges``, ``statistics`` or the name of a capability.
    PluginError
        If the engine cannot be created.
    """
    plugin = select("engine", engine)
    offered: frozenset[str] = frozenset()
    for seed in seeds:
        subject = create_engine(plugin, SERIAL, node)
        offered = capabilities(subject)
        run = _Lockstep(subject, EngineWorkload(seed, all_types))
        required = {"execution": run.execution, "catalog": run.catalog, "key ranges": run.key_ranges}
        optional = {
            "change capture": run.change_capture,
            "pins": run.pins,
            "bulk load": run.bulk_load,
            "migration": run.migration,
        }
        checks = (
            required | {"statistics": run.statistics} | {k: v for k, v in optional.items() if k in offered}
        )
        for rule, check in checks.items():
            try:
                check()
            except Exception as error:
                raise ConformanceError(rule, str(error) or repr(error), f"{plugin}, seed {seed}") from error
    return offered


class _Lockstep:
    """Applies every step to the subject and the reference, and compares what they report."""

    def __init__(self, subject: Engine, workload: EngineWorkload) -> None:
        self._engines: Sequence[Engine] = subject, KvEngine()
        self._workload = workload
        self._ranges: Scope = ()

    def _call(self, method: str, *arguments: Any) -> list[Any]:
        return [getattr(engine, method)(*arguments) for engine in self._engines]

    def _agree(self, method: str, *arguments: Any) -> None:
        _compare(f"{method}()", *([each] for each in self._call(method, *arguments)))

    def _set_ranges(self, ranges: Scope) -> None:
        self._ranges = ranges
        for engine in self._engines:
            engine.set_ranges(ranges)

    def _execute(self, entries: Sequence[Entry]) -> None:
        _compare("execute()", *map(_flatten, self._call("execute", entries)))

    def _read_all(self) -> None:
        schemas = self._workload.schemas.values()
        self._execute([self._workload.operation(select_all(each), (), self._ranges) for each in schemas])

    def _churn(self) -> None:
        self._read_all()
        self._execute(self._workload.batch(self._ranges))
        self._read_all()

    def _alter(self, table: int) -> None:
        for schema in (*self._workload.alter(table), *self._workload.rename(table)):
            self._call("alter_table", schema)

    def execution(self) -> None:
        self._set_ranges(_QUARTERS)
        for schema in self._workload.schemas.values():
            self._call("create_table", schema)
        for _ in range(5):
            self._churn()

    def catalog(self) -> None:
        stale = self._workload.batch(self._ranges)
        self._alter(1)
        self._call("drop_table", 2)
        self._execute(stale)
        self._workload.schemas[3] = self._workload.schemas.pop(2).with_ids(3)
        self._call("create_table", self._workload.schemas[3])
        self._churn()

    def key_ranges(self) -> None:
        for ranges in ((FULL_RING,), _QUARTERS[::2], _QUARTERS):
            self._set_ranges(ranges)
            self._churn()

    def statistics(self) -> None:
        _compare(
            "rows and bytes > 0", *([(each["rows"], each["bytes"] > 0)] for each in self._call("statistics"))
        )

    def change_capture(self) -> None:
        for tables in (list(self._workload.schemas), [1], []):
            self._call("capture", tables)
            self._churn()
            _compare("take_changes()", *map(_net_changes, self._call("take_changes")))

    def pins(self) -> None:
        schemas = dict(self._workload.schemas)
        reads = self._workload.reads(self._ranges)
        expected = list(_flatten(self._call("execute", reads)[-1]))
        pins = self._call("pin", [*schemas, 99])
        queried = [cast("PinnedQueries", pin) for pin in pins if callable(getattr(pin, "execute", None))]
        self._churn()
        self._alter(1)
        for each in queried:
            _compare("reads of a pin", _flatten(each.execute(reads)), expected)
        _compare("pinned schemas", *(pin.schemas for pin in pins))
        for schema in schemas.values():
            _compare("pinned rows", *(_pinned_rows(pin, schema) for pin in pins))
            _compare("pinned row counts", *([pin.weigh(schema.id, _QUARTERS[:2])[0]] for pin in pins))
        for pin in pins:
            pin.close()
        _compare("pinned_bytes after close()", *([each["pinned_bytes"]] for each in self._call("statistics")))

    def _load(self, *steps: LoadWork) -> None:
        self._execute([self._workload.load_step(step, self._ranges) for step in steps])
        self._agree("digest_loads", _QUARTERS[0])
        self._read_all()

    def _stage(self, name: str, write: LoadWrite, rule: LoadRule = LoadRule.FAIL) -> None:
        columns = self._workload.schemas[1].columns[: 1 if write is LoadWrite.DELETE else None]
        winner, loser = (Stage(name, 0, attempt, 0, self._workload.rows(columns, 20)) for attempt in (0, 1))
        self._load(
            Begin(name, 1, write, rule, tuple(each.id for each in columns), name), winner, loser, winner
        )

    def bulk_load(self) -> None:
        for write in LoadWrite:
            for rule in (LoadRule.KEEP, LoadRule.REPLACE) if write is LoadWrite.INSERT else (LoadRule.FAIL,):
                name = f"{write.value} {rule.value}"
                self._stage(name, write, rule)
                commit = Commit(name, name, NO_EPOCH, ((0, 0),))
                self._load(commit, commit)
        for end in (Abort("aborted"), Publish("published", "published", NO_EPOCH)):
            self._stage(end.load, LoadWrite.INSERT)
            self._load(Seal(end.load, end.load, NO_EPOCH, ((0, 0),)))
            self._churn()
            self._load(end)

    def migration(self) -> None:
        has_loads = "bulk load" in capabilities(self._engines[0])
        if has_loads:
            self._stage("moved", LoadWrite.UPSERT)
        moved, mains = _QUARTERS[:2], self._engines
        _compare("weigh()", *([rows] for rows, _ in self._call("weigh", moved)))
        snapshots: list[Image] = self._call("image", moved)
        _compare("snapshot row counts", *([snapshot.n_rows] for snapshot in snapshots))
        self._churn()
        self._set_ranges(_QUARTERS[2:])
        shadows = [engine.shadow(moved) for engine in mains]
        # Each engine imports the other's snapshot, which checks the format in both directions.
        for shadow, snapshot in zip(shadows, reversed(snapshots), strict=True):
            for index in range(snapshot.n_chunks):
                snapshot.chunk(index)  # A chunk is requested again after a lost connection.
                shadow.import_chunk(snapshot.chunk(index))
            snapshot.close()
        self._churn()
        self._engines, self._ranges = shadows, moved
        self._churn()
        for main, shadow in zip(mains, shadows, strict=True):
            main.adopt(shadow)
        self._engines, self._ranges = mains, _QUARTERS
        if has_loads:
            self._load(Commit("moved", "moved", NO_EPOCH, ((0, 0),)))
        self._churn()
        for table in self._workload.schemas:
            self._agree("digest", table, moved[0])


def _compare(what: str, found: Iterable[object], expected: Iterable[object]) -> None:
    # By representation, so that NaN equals itself and 1 differs from True.
    actual, reference = Counter(map(repr, found)), Counter(map(repr, expected))
    if actual != reference:
        raise AssertionError(
            f"{what}: unexpected {sorted(actual - reference)[:2]}, missing {sorted(reference - actual)[:2]}"
        )


def _rows(columns: Sequence[Column]) -> list[tuple[Any, ...]]:
    return list(zip(*(column.to_list() for column in columns), strict=True))


def _net_changes(captured: Iterable[Captured]) -> list[tuple[Any, ...]]:
    """Return how many copies of each row every write adds or removes."""
    net: Counter[tuple[int, int, str]] = Counter()
    for table, events in ((each.table, each.events) for each in captured if each.events is not None):
        for side, weight in ((HAS_BEFORE, -1), (HAS_AFTER, 1)):
            rows = zip(events.position.tolist(), events.has(side), _rows(events.image(side)), strict=True)
            for position, exists, row in rows:
                net[table, position, repr(row)] += weight if exists else 0
    return [(*key, n) for key, n in net.items() if n]


def _flatten(batch: Iterable[Results]) -> Iterator[tuple[Any, ...]]:
    """Flatten results so that row order, grouping and paging make no difference."""
    for results in batch:
        to = results.to.node
        pages: list[Rows | Partials] = [*results.rows, *results.partials]
        for page in pages:
            for index, number in enumerate(page.number.tolist()):
                if isinstance(page, Rows):
                    columns = [each.slice(*page.offsets[index : index + 2]) for each in page.columns]
                else:
                    n_groups, keys, states = page.of_read(index)
                    columns = [*keys, *(finish(each, n_groups) for each in states)]
                if index or not page.part:
                    types = [each.type.value for each in columns]
                    yield number, to, "read", int(page.position[index]), page.scopes[page.scope[index]], types
                yield from ((number, to, "row", row) for row in _rows(columns))
        for report in (each for written in results.written for each in written.reports()):
            yield report.number, to, "write", report.position
            for count in report.counts:
                if count.affected or count.rejected:
                    returned = sorted(map(repr, _rows(count.returned)))
                    yield report.number, to, replace(count, returned=()), returned
        for failed in results.failed:
            yield failed.number, to, replace(failed, text="")


def _pinned_rows(pin: PinnedTables, schema: TableSchema) -> Iterator[tuple[Any, ...]]:
    """Read from each sub-range to the end, as a reader that changes replicas does."""
    for first in range(_SUBRANGES):
        read = pin.read(select_all(schema), (), KeyRange(0, _QUARTERS[2].high), _SUBRANGES)
        strip, offset = first, 0
        for _ in range(_CALLS_MAX):
            if read.look():
                page = read.give(strip, offset, 2048)
                if not isinstance(page, Strips):
                    raise AssertionError(f"a pinned read failed: {page.text}")
                yield from ((first, row) for row in _rows(page.columns))
                strip, offset = page.strip, page.offset
                if strip >= _SUBRANGES:
                    break
        else:
            raise AssertionError("a pinned read does not end")
