"""Large writes, which split their batch and run on blocks, have the same effects as any others."""

from collections import Counter
from random import Random
from typing import Any

import pytest

from crescando.compute.statement.shape import Kind, Shape
from crescando.engine.changes import HAS_AFTER, HAS_BEFORE
from crescando.engine.scan.match import sampling
from crescando.engine.scan.write import blocks, splitting, write_set
from crescando.engine.storage import segment_set, zones
from crescando.schema import DataType
from tests.engine.differential import Play, Shares, bag, split
from tests.engine.kv.test_kv import on_dictionaries
from tests.engine.reports import reports
from tests.engine.workbench import Bench, apply, par, table
from tests.scale import scaled

INT64, STRING = DataType.INT64, DataType.STRING


@pytest.fixture
def written(monkeypatch: pytest.MonkeyPatch) -> Counter[Kind]:
    """The number of blocks that each kind of write has been applied to."""
    counts, write = Counter[Kind](), blocks.BlockWriter.write

    def counted(self: blocks.BlockWriter, block: Any) -> None:
        counts[self._group.plan.shape.kind] += 1
        write(self, block)

    monkeypatch.setattr(blocks.BlockWriter, "write", counted)
    return counts


def changes_of(engine: Any) -> Counter[Any]:
    """Return the position and the defined values of each captured change."""
    found: Counter[Any] = Counter()
    for events in (each.events for each in engine.take_changes()):
        for side in HAS_BEFORE, HAS_AFTER:
            rows = zip(events.position.tolist(), *(x.to_list() for x in events.image(side)), strict=True)
            found += bag([(side, *row) for row, has in zip(rows, events.has(side), strict=True) if has])
    return found


@pytest.mark.differential
@pytest.mark.parametrize("chunk", range(scaled(2, 20)))
def test_random_batches_equal_the_reference_engine(chunk, kernels_in_turn, written, monkeypatch):
    monkeypatch.setattr(zones, "ZONE_ROWS", 8)
    monkeypatch.setattr(sampling, "ZONED_ROWS_MIN", 1)
    monkeypatch.setattr(segment_set, "SEGMENT_ROWS_MIN", 64)
    n_changes = 0
    for seed in range(700_000 + 4 * chunk, 700_004 + 4 * chunk):
        monkeypatch.setattr(splitting, "LARGE_ROWS_MIN", (1, 20)[seed % 2])
        game = Play(seed, plain=False, others=(2,))
        schema = game.world.schema
        game.layouts.append(on_dictionaries(split(schema, Random(seed), 1, 1, 64)))
        scan, reference = game.layouts[0].engines[0], game.layouts[-1].engines[0]
        reference.create_table(schema)
        for engine in (scan, reference) if schema.primary_key else ():
            engine.capture([schema.id])
        for _ in range(6):
            game.next_batch(Shares(), 9)
            changes = changes_of(scan)
            assert changes == changes_of(reference), seed
            n_changes += len(changes)
    assert written.total() > 20
    if chunk < 2:  # Not every chunk has a large delete, or a table with a key.
        assert min(written[Kind.UPDATE], written[Kind.DELETE], n_changes) > 20


def filled(n_rows: int) -> Bench:
    bench = Bench(table(("n", INT64), ("s", STRING)), 1 << 13)
    bench.load(*((key, key // 1_000, f"s{key}") for key in range(n_rows)))
    return bench


def below(bench: Bench, name: str) -> Any:
    return apply("<", bench.col(name), par(0, INT64))


def test_only_a_write_of_many_rows_avoids_row_images(written, monkeypatch):
    n_large, sizes, make_images = splitting.LARGE_ROWS_MIN, [], write_set.RowImages.__init__
    bench = filled(n_large + 10)

    def recorded(self: write_set.RowImages, *arguments: Any) -> None:
        make_images(self, *arguments)
        sizes.append(self.n_rows)

    monkeypatch.setattr(write_set.RowImages, "__init__", recorded)
    shape = bench.update_shape(below(bench, "k"), n=apply("+", bench.col("n"), par(1, INT64)))
    assert bench.write(bench.operation(shape, n_large - 1, 1)).counts[0].affected == n_large - 1
    assert (sizes, written.total()) == ([n_large - 1], 0)

    read = bench.read_shape(below(bench, "k"), "n")
    batch = [(shape, 1, 10), (read, 1), (shape, n_large, 100), (read, 1), (shape, 2, 1_000)]
    results = bench.run(*(bench.operation(*each) for each in batch))
    assert [each.counts[0].affected for each in reports(results.written)] == [1, n_large, 2]
    assert [value for rows in results.rows for value in rows.columns[0].to_list()] == [11, 111]
    assert sizes[1:] == [1, 2]


def test_snapshots_and_zones_stay_exact_when_encodings_change(written, monkeypatch):
    monkeypatch.setattr(splitting, "LARGE_ROWS_MIN", 1_000)
    monkeypatch.setattr(sampling, "ZONED_ROWS_MIN", 1)
    monkeypatch.setattr(zones, "ZONE_ROWS", 256)
    bench = filled(20_000)
    before = sorted(bench.read(None))
    assert bench.read(below(bench, "n"), 0) == []  # This computes the bounds of the zones.
    frozen, _snapshots = bench.engine._tables[1].snapshot()

    in_middle = apply("and", below(bench, "n"), apply(">=", bench.col("n"), par(1, INT64)))
    negated = apply("-", par(2, INT64), bench.col("n"))
    renamed = apply("nullif", apply("concat", bench.col("s"), par(3, STRING)), par(4, STRING))
    update = bench.update_shape(in_middle, n=negated, s=renamed)
    bench.write(bench.operation(update, 15, 5, -1 << 40, "x", "s7000x"))
    bench.write(bench.operation(Shape(Kind.DELETE, 1, 1, below(bench, "k")), 6_000))

    assert written.keys() == {Kind.UPDATE, Kind.DELETE}
    changed = [(k, (-1 << 40) - n, None if k == 7_000 else f"{s}x") for k, n, s in before[6_000:15_000]]
    assert sorted(bench.read(below(bench, "n"), 0)) == changed
    assert sorted(bench.read(None)) == changed + before[15_000:]
    bench.engine._tables[1] = frozen
    bench.engine.tables_to_change()
    assert sorted(bench.read(None)) == before
