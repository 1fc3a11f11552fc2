"""Writes that name a partition key test only its key range, and still equal the oracle."""

from collections import Counter

import pytest

from crescando.compute.statement.shape import ColumnRef
from crescando.engine import index_keeper
from crescando.engine.scan.match import batch, comparisons, group, pruning
from crescando.schema import DataType
from crescando.types import RING_MAX, KeyRange
from tests.engine import differential
from tests.engine.generator import MONEY, World
from tests.engine.workbench import Bench, apply, par, table
from tests.scale import scaled

INT64 = DataType.INT64


class PartitionKeyWorld(World):
    """Most statements fix the partition key, which is never the whole primary key."""

    def _schema(self):
        while (schema := super()._schema()).primary_key == ("k",):
            pass
        return schema

    def _narrow(self):
        key, random = self.columns[0], self.random
        if random.random() < 0.2:
            return super()._narrow()
        kind = key.type
        if kind.is_number and random.random() < 0.4:
            kind = random.choice((INT64, DataType.FLOAT64, MONEY))

        def make():
            number = random.choice((self._hot_key, self._key_number))()
            if random.random() < 0.03:
                return None
            if kind == key.type:
                return self.key_value(key, number)
            return float(number) if kind.is_float else number * 10**kind.scale

        test = apply("=", ColumnRef(key.id, key.type), self._parameter(kind, make))
        junction = random.choice((None, None, "and", "and", "or"))
        return apply(junction, test, self.predicate(1)) if junction else test


def play(monkeypatch):
    """Return how many writes had no key range to test, and how many had one."""
    pruned = Counter()

    def counting(*arguments):
        scopes = pruning.write_scopes(*arguments)
        pruned.update(map(len, scopes or ()))
        return scopes

    monkeypatch.setattr(pruning, "PRUNED_ROWS_PER_WRITE", 0)
    monkeypatch.setattr(group, "write_scopes", counting)
    monkeypatch.setattr(differential, "World", PartitionKeyWorld)
    for seed in range(scaled(16, 200)):
        game = differential.Play(940_000 + seed, plain=False, others=(2 + seed % 2,))
        for size in (30, 2, 20):
            game.next_batch(differential.Shares(), size)
    return pruned[0], pruned[1]


@pytest.mark.differential
def test_pruned_writes_equal_the_oracle(monkeypatch):
    assert min(play(monkeypatch)) > 20


def test_a_wrong_position_is_detected(monkeypatch):
    monkeypatch.setattr(pruning, "position_function", lambda schema: lambda key: 0)
    with pytest.raises(AssertionError):
        play(monkeypatch)


@pytest.mark.parametrize(
    ("probes", "source_type"), [(None, batch.Block), (1.5, batch.Block), (2.5, batch.Selection)]
)
def test_a_write_passes_over_a_split_segment_once(monkeypatch, probes, source_type):
    """An eighth of the rows are live, so copying them pays from two probes per row."""
    if probes:
        monkeypatch.setattr(comparisons.ComparisonTable, "cost", lambda *_: probes)
    monkeypatch.setattr(index_keeper, "INDEXED_ROWS_MIN", 1 << 20)
    n_rows, eighth = 8_000, RING_MAX // 8 + 1
    bench = Bench(table(("x", INT64), primary_key=()), block_rows=n_rows)
    bench.load(*((k * 7_919 % 4_000, 0) for k in range(n_rows)))
    bench.engine.set_ranges_lazily([KeyRange(i * eighth, (i + 1) * eighth - 1) for i in range(8)])
    tested, match = [], comparisons.ComparisonTable.match

    def recording(self, source, wanted):
        tested.append(source)
        return match(self, source, wanted)

    monkeypatch.setattr(comparisons.ComparisonTable, "match", recording)
    shape = bench.update_shape(apply("=", bench.col("k"), par(0, INT64)), x=par(1, INT64))
    report = bench.write(bench.operation(shape, 17, 1))

    assert sum(each.affected for each in report.counts) == 2
    assert [type(each) for each in tested] == [source_type]
