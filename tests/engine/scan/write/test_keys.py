"""Primary-key operations equal the oracle, whether executed directly or located within a cycle."""

from collections import Counter

import pytest

from crescando.compute.statement.operations import singles
from crescando.compute.statement.shape import Aggregate, ColumnRef, Kind, Projection, Row, Shape
from crescando.engine.scan.fast_paths import by_key
from crescando.engine.scan.match import keys
from crescando.engine.storage import locator, row_access
from crescando.engine.storage import table as tables
from crescando.engine.storage.segment import Block
from crescando.schema import DataType
from tests.engine import differential
from tests.engine.generator import World
from tests.engine.loading import load
from tests.engine.workbench import Bench, apply, par, table
from tests.scale import quick_cases, scaled

pytestmark = pytest.mark.differential

INT64 = DataType.INT64


class KeyWorld(World):
    """Statements that fix the primary key, and one-row inserts as a storage process delivers them."""

    def _key_test(self):
        number = [0]

        def equality(column):
            kind = column.type
            if kind.is_integer and self.random.random() < 0.4:
                kind = self.random.choice((INT64, DataType.FLOAT64))

            def make():
                if column.name == "k":
                    number[0] = self.random.choice((self._hot_key, self._key_number))()
                value = self.key_value(column, number[0])
                if kind.is_float:
                    value += self.random.choice((0.0, 0.0, 0.5))
                return None if self.random.random() < 0.03 else value

            return apply("=", ColumnRef(column.id, column.type), self._parameter(kind, make))

        tests = [equality(each) for each in self.columns if each.name in self.schema.key_columns]
        return apply("and", *tests) if len(tests) > 1 else tests[0]

    def _narrow(self):
        key = self._key_test()
        return key if self.random.random() < 0.6 else apply("and", key, self.predicate(1))

    def _listed(self):
        """Return a test of a key with one column against a list, or else any test of the key."""
        (column, *others) = [each for each in self.columns if each.name in self.schema.key_columns]
        if others or self.random.random() < 0.4:
            return self._narrow()

        def make():
            numbers = (
                self.random.choice((self._hot_key, self._key_number))()
                for _ in range(self.random.randrange(6))
            )
            return tuple(self.key_value(column, each) for each in numbers)

        return apply("in", ColumnRef(column.id, column.type), self._parameter(column.type, make, True))

    def _read(self):
        if self.random.random() < 0.3:
            return super()._read()
        self._begin()
        if self.random.random() < 0.4:
            summed = (Aggregate("sum", self.term(INT64, 1), "digest"),)
            return self._finish(Shape(Kind.READ, 7, 1, self._listed(), aggregates=summed))
        outputs = tuple(Projection(each.name, ColumnRef(each.id, each.type)) for each in self.columns)
        return self._finish(Shape(Kind.READ, 7, 1, self._listed(), outputs))

    def rows(self, *arguments):
        columns = super().rows(*arguments)
        if len(columns[0]) != 1:
            return columns
        return Row(tuple(each.type for each in columns), tuple(each.to_list()[0] for each in columns))


@pytest.fixture
def small_locators(monkeypatch, chunk):
    monkeypatch.setattr(locator, "TAIL_ROWS", 4)
    monkeypatch.setattr(locator, "RUN_BITS", 5)
    monkeypatch.setattr(keys, "ROWS_PER_KEY", 0)
    monkeypatch.setattr(row_access, "FEW_KEYS", 2 + chunk // 2)
    monkeypatch.setattr(tables, "GC_STRINGS_MIN", 4)


@quick_cases("1")
@pytest.mark.parametrize("chunk", range(scaled(2, 12)))
def test_key_operations_equal_the_oracle(chunk, kernels_in_turn, small_locators, monkeypatch):
    done, wanted, execute = Counter(), {*Kind, "sum", "step", "list", "rows"}, by_key.KeyExecutor.execute

    def counting(self, operations, *arguments):
        outcome = execute(self, operations, *arguments)
        for each in singles(operations)[: outcome[1]]:
            done.update([each.shape.kind, *["sum"] * len(each.shape.aggregates), *["step"] * (each.step > 0)])
            done.update(["list"] * (getattr(each.shape.where, "op", "") == "in"))
            done.update(["rows"] * bool(each.shape.columns and type(each.parameters) is not Row))
        return outcome

    monkeypatch.setattr(by_key.KeyExecutor, "execute", counting)
    monkeypatch.setattr(differential, "World", KeyWorld)
    for seed in range(8 * chunk, 8 * chunk + 32):
        if seed >= 8 * chunk + 8 and set(done) == wanted:
            break
        game = differential.Play(830_000 + seed, plain=False, others=(1, 2))
        for size in (1, 30, 2, 1, 3, 20, 2):
            game.next_batch(differential.Shares(), size)
    assert set(done) == wanted


@quick_cases(every=2)
@pytest.mark.parametrize("chunk", range(scaled(2, 12)))
def test_locators_survive_loads_moves_and_schema_changes(chunk, kernels_in_turn, small_locators, monkeypatch):
    built, build = [], locator.Locator._build
    monkeypatch.setattr(locator.Locator, "_build", lambda *arguments: built.append(build(*arguments)))
    for seed in range(3 * chunk, 3 * chunk + 3):
        load(831_000 + seed, "scan", scaled(8, 20))
    assert built


@pytest.mark.parametrize("n", [1, 30])
def test_key_operations_read_no_whole_column(n, monkeypatch):
    bench = Bench(table(("v", INT64)), 1 << 20)
    bench.load(*((key * 7_919 % 20_011, 0) for key in range(20_011)))
    lengths, whole = [], Block._decode
    monkeypatch.setattr(Block, "_decode", lambda self, lane: lengths.append(self.n_rows) or whole(self, lane))
    where = apply("=", bench.col("k"), par(0, INT64))
    update, read = bench.update_shape(where, v=par(1, INT64)), bench.read_shape(where, "v")
    bench.run(*(bench.insert((-1 - key, 0)) for key in range(n)))
    bench.run(*(bench.operation(update, key - 1, key + 5) for key in range(n)))
    (rows,) = bench.run(*(bench.operation(read, key - 1) for key in range(n))).rows
    assert rows.columns[0].to_list() == list(range(5, n + 5))
    assert max(lengths, default=0) <= 1


def test_a_large_table_needs_upkeep_until_it_is_indexed_and_compacted():
    bench = Bench(table(), 1 << 20)
    bench.load(*zip(range(100_000)))
    stored, key = bench.engine._tables[1], (bench.col("k"), par(0, INT64))
    for limit in (0, 30_000):
        bench.run(bench.operation(Shape(Kind.DELETE, 1, 1, apply("<", *key)), limit))
        assert stored.needs_upkeep
        assert bench.read(apply("=", *key), 50_000) == [50_000]
        assert not stored.needs_upkeep
