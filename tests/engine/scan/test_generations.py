"""Deferred reads give the answers of serial execution, whatever happens to the table meanwhile."""

from random import Random

import msgspec
import pytest

from crescando.composition.runtime.scan_threads import HelperPool
from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.dictionary_view import DictionaryView
from crescando.compute.statement.load_steps import (
    NO_EPOCH,
    Begin,
    LoadRule,
    LoadStep,
    LoadWrite,
    Publish,
    Seal,
    Stage,
)
from crescando.compute.statement.shape import Kind, Operation
from crescando.engine.parallel import SERIAL
from crescando.engine.scan import generations, working_memory
from crescando.engine.scan.engine import ScanEngine
from crescando.engine.scan.generations import Generations
from crescando.engine.scan.program_reads import ProgramBatch
from crescando.engine.scan.task import ScanTask
from crescando.engine.storage.locator import Locator
from crescando.schema import DataType
from crescando.types import FULL_RING
from tests.engine import differential, evolving
from tests.engine.differential import Play, Shares, bag
from tests.engine.generator import as_column
from tests.engine.workbench import CLIENT, Bench, apply, par, table
from tests.scale import scaled

INT, STRING = DataType.INT64, DataType.STRING


def is_started(scan):
    return scan.is_started if isinstance(scan, ProgramBatch) else scan._steps is not None


def finish(engine):
    """Run all deferred scans to their end, and return their results."""
    results = []
    for scan in engine.deferred():
        if scan.n_reads and not is_started(scan):
            scan.start()
        while scan.n_reads:
            results += scan.resume(lambda: False)
        scan.release()
    return results


def rows_by_number(results):
    found = {}
    for rows in (rows for each in results for rows in each.rows):
        listed = list(zip(*(column.to_list() for column in rows.columns), strict=True))
        for number, start, stop in zip(rows.number.tolist(), rows.offsets, rows.offsets[1:], strict=False):
            found.setdefault(number, []).extend(listed[start:stop])
    return {number: bag(rows) for number, rows in found.items()}


class Erratic(ScanEngine):
    """Cuts each batch at random, and starts and resumes scans at random between the pieces."""

    n_replaying = 0

    def __init__(self, block_rows=None, workers=SERIAL):
        super().__init__(block_rows, workers, long_rows=0)
        self.random = random = Random(block_rows)
        can_be_programs = self._chooser.can_be_programs
        self._chooser.can_be_programs = lambda *x: random.random() < 0.3 and can_be_programs(*x)

    def execute(self, operations, cancelled=None):
        results, start = [], 0
        for stop in range(1, len(operations) + 1):
            is_inside = stop < len(operations) and getattr(operations[stop], "step", -1) > 0
            if stop == len(operations) or (not is_inside and self.random.random() < 0.25):
                execute = self.execute_or_defer if self.random.random() < 0.9 else super().execute
                results += execute(operations[start:stop]) + self.dawdle()
                start = stop
        return results + finish(self)

    def execute_or_defer(self, operations, cancelled=None):
        return self._execute(operations, cancelled, defers=True)

    def dawdle(self):
        results = []
        for scan in self.deferred():
            if not is_started(scan) and self.random.random() < 0.2:
                scan.start()
                entries = () if isinstance(scan, ProgramBatch) else scan.entries
                Erratic.n_replaying += any(each.shape.kind is not Kind.READ for each in entries)
            for _ in range(self.random.randrange(5) if is_started(scan) else 0):
                results += scan.resume(lambda: True) if scan.n_reads else ()
            if not scan.n_reads:
                scan.release()
        return results


class Lingering(ScanEngine):
    """Also defers each read, and compares the answers many calls later: after DDL, moves and loads."""

    n_compared = 0

    def __init__(self):
        super().__init__(64, long_rows=0)
        self.random, self.expected = Random(0), {}

    def execute(self, operations, cancelled=None):
        results = []
        for each in operations:
            now = super().execute([each])
            results += now
            if isinstance(each, Operation) and each.shape.kind is Kind.READ and self._ranges:
                self.expected |= rows_by_number(now)
                self.execute_or_defer([each])
        if self.random.random() < 0.15:
            self.compare()
        return results

    def compare(self):
        assert rows_by_number(finish(self)) == self.expected
        Lingering.n_compared += len(self.expected)
        self.expected = {}


def play(seed, monkeypatch, n_batches=3):
    monkeypatch.setattr(differential, "ScanEngine", Erratic)
    game = Play(seed, plain=False, others=(2 + seed % 2,))
    for _ in range(n_batches):
        game.next_batch(Shares(), 40)


def evolve(seed, monkeypatch):
    monkeypatch.setattr(evolving, "scan", Lingering)
    game = evolving.Evolving(seed, "scan")
    for _ in range(scaled(12, 40)):
        game.round()
    for engine in game.moving.engines:
        engine.compare()


@pytest.mark.parametrize("seed", scaled([0], range(40)))
def test_deferred_reads_among_random_writes_agree_with_the_oracle(seed, kernel_set, monkeypatch):
    monkeypatch.setattr(Erratic, "n_replaying", 0)
    play(seed + 100 * (kernel_set == "numba"), monkeypatch, scaled(2, 6))
    assert Erratic.n_replaying


@pytest.mark.parametrize("seed", scaled([1], range(20)))
def test_split_batches_and_short_logs_agree_with_the_oracle(seed, monkeypatch):
    monkeypatch.setattr(working_memory, "ENTRY_BYTES", 1 << 18)
    monkeypatch.setattr(working_memory, "BLOCK_ROWS_MIN", 16)
    monkeypatch.setattr(generations, "WRITTEN_ROWS_MAX", 200)
    play(seed, monkeypatch, scaled(1, 4))


@pytest.mark.parametrize("seed", scaled([0], range(20)))
def test_deferred_reads_outlive_schema_changes_and_moves(seed, monkeypatch):
    monkeypatch.setattr(Lingering, "n_compared", 0)
    evolve(seed, monkeypatch)
    assert Lingering.n_compared


def test_the_oracle_finds_a_write_that_is_not_logged(monkeypatch):
    log = Generations.log

    def forgetful(self, entries, *arguments):
        log(self, [each for each in entries if each.shape.kind is not Kind.UPDATE], *arguments)

    monkeypatch.setattr(Generations, "log", forgetful)
    with pytest.raises(AssertionError):
        play(0, monkeypatch)


class InCycles(ScanEngine):
    """Runs no read as a program, as in a crowd."""

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self._chooser.can_be_programs = lambda *_: False


def loaded(n_rows=200, workers=SERIAL, long_rows=0):
    bench = Bench(table(("v", INT), ("s", STRING)))
    bench.engine = InCycles(16, workers, long_rows)
    bench.engine.set_ranges([FULL_RING])
    bench.engine.create_table(bench.schema)
    bench.load(*[(k, 0, f"m{k:04}") for k in range(n_rows)])
    return bench


def read(bench, column="v", op=">=", value=0, outputs=("k", "v")):
    where = apply(op, bench.col(column), par(0, bench.col(column).type))
    return bench.operation(bench.read_shape(where, *outputs), value)


def set_by_key(bench, key, value, column="v"):
    where = apply("=", bench.col("k"), par(0, INT))
    return bench.operation(bench.update_shape(where, **{column: par(1, bench.col(column).type)}), key, value)


def test_selective_reads_join_the_cycle_of_writes_that_scan():
    bench = loaded()
    update = bench.update_shape(apply("=", bench.col("s"), par(0, STRING)), v=par(1, INT))
    scanned, batch = bench.engine.statistics()["rows_scanned"], []
    for value in 1, 2, 3:
        batch += bench.operation(update, "m0007", value), read(bench, "s", "=", "m0007")
    wide = read(bench, op="=")

    answers = rows_by_number(bench.engine.execute_or_defer([*batch, wide]))

    assert answers == {each.number: bag([(7, value)]) for value, each in enumerate(batch[1::2], 1)}
    assert bench.engine.statistics()["rows_scanned"] - scanned == 200
    assert list(rows_by_number(finish(bench.engine))) == [wide.number]


def test_reads_at_different_positions_share_one_scan():
    bench = loaded()
    scanned, numbers = bench.engine.statistics()["rows_scanned"], []
    for key in range(5):
        assert bench.engine.execute_or_defer([set_by_key(bench, key, 1)])[0].written
        numbers.append((probe := read(bench, op="=", value=1, outputs=("k",))).number)
        assert bench.engine.execute_or_defer([probe]) == []

    answers = rows_by_number(finish(bench.engine))

    assert answers == {n: bag([(k,) for k in range(i + 1)]) for i, n in enumerate(numbers)}
    assert bench.engine.statistics()["rows_scanned"] - scanned == 200
    assert bench.engine.statistics()["shared_reads"] == 5


def test_key_reads_and_small_tables_are_not_deferred_but_growing_strings_are():
    bench = loaded(long_rows=201)
    assert bench.engine.execute_or_defer([read(bench)])
    long = apply("=", apply("repeat", bench.col("s"), par(0, INT)), bench.col("s"))
    assert bench.engine.execute_or_defer([bench.operation(bench.read_shape(long, "k"), 3)]) == []
    bench.load((200, 0, ""))
    assert bench.engine.execute_or_defer([read(bench, "k", "=", 7)])
    assert bench.engine.execute_or_defer([read(bench)]) == []
    assert sum(scan.n_reads for scan in bench.engine.deferred()) == 2


def test_a_refused_transaction_is_not_replayed_and_an_invalid_write_fails_once():
    bench = loaded()
    before, good, bad = read(bench), set_by_key(bench, 1, 5), set_by_key(bench, 2, "x")
    steps = [msgspec.structs.replace(x, position=bad.position, step=i) for i, x in enumerate((good, bad))]
    alone, after = set_by_key(bench, 3, "x"), read(bench)

    (now,) = bench.engine.execute_or_defer([before, *steps, alone, after])
    later = finish(bench.engine)

    assert len(now.failed) == 2
    assert not any(each.failed or each.written for each in later)
    assert rows_by_number(later)[after.number] == bag([(k, 0) for k in range(200)])


@pytest.mark.parametrize("change", ["arcs", "alter", "recreate"])
def test_no_read_joins_a_snapshot_from_before_an_unlogged_change(change):
    bench = loaded()
    bench.engine.execute_or_defer([first := read(bench)])
    if change == "arcs":
        bench.engine.set_ranges([])
        bench.engine.set_ranges([FULL_RING])
    elif change == "alter":
        bench.engine.alter_table(msgspec.structs.replace(bench.schema, columns=bench.schema.columns[:2]))
    else:
        bench.engine.drop_table(1)
        bench.engine.create_table(bench.schema)
    bench.engine.execute_or_defer([second := read(bench)])

    assert len(bench.engine.deferred()) == 2
    answers = rows_by_number(finish(bench.engine))
    assert (len(answers[first.number]), len(answers[second.number])) == (200, 200 * (change == "alter"))


def test_reads_see_a_load_and_its_reserved_keys_at_their_positions():
    bench = loaded()

    def step(work):
        bench.position += 1
        return LoadStep(bench.position, CLIENT, bench.position, (FULL_RING,), work)

    staged = as_column(INT, [500, 501]), as_column(INT, [1, 1])
    batch = [
        step(Begin("load", 1, LoadWrite.INSERT, LoadRule.FAIL, (0, 1), "load")),
        step(Stage("load", 0, 0, 0, staged)),
        before := read(bench, value=1),
        step(Seal("load", "load", NO_EPOCH, ((0, 0),))),
        bench.insert((500, 2, "reserved"), (502, 2, "free")),
        sealed := read(bench, value=1),
        step(Publish("load", "load", NO_EPOCH)),
        after := read(bench, value=1),
    ]

    results = [each for entry in batch for each in bench.engine.execute_or_defer([entry])]
    assert len(bench.engine.deferred()) == 2
    results += finish(bench.engine)

    assert not any(each.failed for each in results)
    assert rows_by_number(results) == {
        before.number: bag([]),
        sealed.number: bag([(502, 2)]),
        after.number: bag([(500, 1), (501, 1), (502, 2)]),
    }


def test_a_suspended_scan_is_not_affected_by_new_strings():
    bench = loaded()
    probes = [read(bench, "s", ">=", f"m{low:04}", ("k",)) for low in (50, 150)]
    bench.engine.execute_or_defer(probes)
    (scan,) = bench.engine.deferred()
    scan.start()
    results, key = [], 1_000
    while scan.n_reads:
        results += scan.resume(lambda: True)
        bench.load(*[(key + i, 0, f"a{key + i}") for i in range(50)])
        assert bench.read(apply("<", bench.col("s"), par(0, STRING)), "b")
        key += 50

    assert list(rows_by_number(results).values()) == [bag([(k,) for k in range(x, 200)]) for x in (50, 150)]


def test_a_view_and_its_dictionary_grow_independently():
    pool = Dictionary(["b", "d"])
    view = DictionaryView(pool)
    assert pool.intern(["d", "a"]).tolist() == [1, 2]
    assert (view.find("a"), view.decode(view.order())) == (-1, ["b", "d"])
    assert view.intern(["c", "b"]).tolist() == [2, 0]
    assert view.decode(view.order()) == ["b", "c", "d"]
    view.close()
    assert (pool.find("c"), pool.decode(pool.order())) == (-1, ["a", "b", "d"])


@pytest.mark.parametrize("width", [1, 3])
def test_cancellation_takes_effect_at_the_next_block(width, monkeypatch):
    monkeypatch.setattr("crescando.engine.scan.cycle.TASK_COST_MIN", 1)
    bench = loaded(workers=(team := HelperPool(width)))
    waiting, running, last = probes = [read(bench) for _ in range(3)]
    bench.engine.execute_or_defer(probes)
    (scan,) = bench.engine.deferred()
    scan.cancel({(CLIENT, waiting.number)})
    scan.start()
    for _ in range(3):
        scan.resume(lambda: True)
    scan.cancel({(CLIENT, running.number), (CLIENT, waiting.number)})
    assert list(rows_by_number(finish(bench.engine))) == [last.number]

    bench.engine.execute_or_defer(probes := [read(bench), read(bench)])
    (scan,) = bench.engine.deferred()
    scan.start()
    blocks = []

    def cancel(part, block, wanted):
        blocks.append(block)
        scan.cancel({(CLIENT, each.number) for each in probes})

    monkeypatch.setattr(ScanTask, "_scan_block", cancel)
    assert scan.resume(lambda: False) == []
    assert not scan.n_reads
    assert 1 <= len(blocks) <= width
    team.close(5)


def test_reads_that_hold_too_much_are_answered_in_smaller_batches(monkeypatch):
    monkeypatch.setattr(working_memory, "BYTES_MIN", 25_000)
    bench = loaded()
    bench.engine.execute_or_defer([read(bench) for _ in range(8)])
    (scan,) = bench.engine.deferred()
    scan.start()
    sizes = []
    while scan.n_reads:
        sizes.append([len(rows) for rows in rows_by_number(scan.resume(lambda: False)).values()])
    assert sizes == [[200, 200]] * 4


def test_a_write_copies_one_column_once_and_only_while_reads_are_deferred():
    bench = loaded()
    (segment,) = bench.engine._tables[1].all_segments()

    def copied_by_update():
        before = [array for array, _ in segment._arrays(0)]
        bench.engine.execute_or_defer([set_by_key(bench, 1, 1)])
        return len(segment.array_ids() - set(map(id, before)))

    idle = bench.engine.statistics()["bytes"]
    bench.engine.execute_or_defer([read(bench)])
    assert (copied_by_update(), copied_by_update()) == (1, 0)
    held = bench.engine.statistics()["bytes"]
    finish(bench.engine)
    assert idle <= bench.engine.statistics()["bytes"] <= held - 200
    bench.engine.execute_or_defer([read(bench)])
    finish(bench.engine)
    assert copied_by_update() == 0


def test_snapshots_do_not_rebuild_the_key_locator(monkeypatch):
    monkeypatch.setattr("crescando.engine.storage.locator.TAIL_ROWS", 8)
    bench, builds, build = loaded(), [], Locator._build
    monkeypatch.setattr(Locator, "_build", lambda *arguments: builds.append(build(*arguments)))
    for _ in range(3):
        bench.engine.execute_or_defer([read(bench), set_by_key(bench, 1, 1), read(bench)])
        finish(bench.engine)
    assert len(builds) == 2, "the table, and the one snapshot from before its first lookup"
