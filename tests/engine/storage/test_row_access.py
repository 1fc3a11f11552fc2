"""Key operations equal the reference engine while every array that a descriptor names is being replaced."""

import random
import weakref
from collections import Counter

import msgspec
import pytest

from crescando.catalog.constraints import Unique
from crescando.compute.columns import dictionary
from crescando.compute.columns.descriptor import DescribedColumns
from crescando.compute.expressions.row_hash import hash_each, hash_row
from crescando.compute.statement.shape import (
    Aggregate,
    Assignment,
    ColumnRef,
    Kind,
    Operation,
    Projection,
    Row,
    Shape,
    column_of,
)
from crescando.engine.kv.engine import KvEngine
from crescando.engine.scan.engine import ScanEngine
from crescando.engine.storage import locator, segment
from crescando.engine.storage import table as tables
from crescando.roles.protocol.commits import digests_of
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.types import FULL_RING, RING_MAX, KeyRange
from tests.compute.compiled import using
from tests.engine.reports import reports
from tests.engine.workbench import CLIENT, Bench, apply, count_calls, par, table
from tests.scale import quick_cases, scaled

INT64, TEXT = DataType.INT64, DataType("string")
TYPES = {
    "id": INT64,
    "name": TEXT,
    "part": DataType.INT16,
    "n": INT64,
    "i": DataType.INT32,
    "email": TEXT,
    "tag": TEXT,
}
TYPES |= {
    "f": DataType.FLOAT64,
    "g": DataType.FLOAT32,
    "b": DataType.BOOL,
    "at": DataType("timestamp"),
    "raw": DataType("bytes"),
}
KEYS = ("id",), ("name",), ("id", "name", "part")
HALVES = KeyRange(0, RING_MAX // 2), KeyRange(RING_MAX // 2 + 1, RING_MAX)


class Game:
    """Runs random key operations on both engines. The values widen, so the columns are encoded anew."""

    def __init__(self, seed):
        self.random, self.key = random.Random(seed), KEYS[seed % len(KEYS)]
        columns = tuple(ColumnDef(name, kind, name not in self.key) for name, kind in TYPES.items())
        self.schema = TableSchema("t", columns, self.key[0], self.key).with_ids(1)
        self.engines = self.scan, self.kv = ScanEngine(), KvEngine()
        for each in self.engines:
            each.set_ranges([FULL_RING])
            each.create_table(self.schema)
        self.position = self.n_keys = self.age = 0
        self.pins, self.done = [], Counter()

    def ref(self, name):
        return ColumnRef((column := self.schema.column(name)).id, column.type)

    def value(self, name, number):
        pick, is_odd = self.random.randrange, self.random.random() < self.age / 3_000
        if name in ("id", "name", "part"):
            return {"id": number * 37 - 900, "name": f"né{number}", "part": number % 5}[name]
        if is_odd and pick(2):
            return None
        bits = pick(1, 2 + self.age // 3)
        return {
            "n": pick(-1 << min(bits, 63), 1 << min(bits, 63)),
            "i": pick(1 << min(bits, 31)),
            "email": f"{pick(1 << 30) if is_odd else number}@example.org",
            "tag": "x" * pick(1 + 2 * self.age),
            "f": self.random.choice((-0.0, float("nan"), 1 / 3))
            if is_odd and self.age > 100
            else pick(900) / 4,
            "g": pick(900) / 8,
            "b": bool(pick(2)),
            "at": 1_700_000_040_000_000 + pick(999) * (1_000 if is_odd else 60_000_000),
            "raw": bytes(pick(3)),
        }.get(name, number)

    def numbers(self, n):
        return self.random.sample(range(self.n_keys + 3), min(n, self.n_keys))

    def listed(self, names, numbers):
        """Return a predicate that lists the values of some rows, as a transaction would."""
        rows, refs = (
            [tuple(self.value(x, number) for x in names) for number in numbers],
            [*map(self.ref, names)],
        )
        if len(rows) == 1:
            tests, parameters = [apply("=", x, par(i, x.type)) for i, x in enumerate(refs)], rows[0]
        else:
            tests = [apply("in", x, par(i, x.type, True)) for i, x in enumerate(refs)]
            parameters = tuple(tuple(row[i] for row in rows) for i in range(len(refs)))
            if len(refs) > 1:
                tests.append(
                    apply(
                        "in", apply("hash_row", par(len(refs), INT64), *refs), par(len(refs) + 1, INT64, True)
                    )
                )
                parameters += (5, tuple(hash_row(5, *row) for row in rows))
        return apply("and", *tests) if len(tests) > 1 else tests[0], parameters

    def operation(self, shape, parameters):
        self.position += 1
        return Operation(self.position, CLIENT, self.position, shape, parameters, (FULL_RING,))

    def shape(self, kind, where=None, **clauses):
        return Shape(kind, 1, self.schema.version, where, names=-1, **clauses)

    def write(self, *operations):
        ours, theirs = (
            [x.counts for x in reports(each.execute(operations)[0].written)] for each in self.engines
        )
        assert ours == theirs

    def upsert(self, n):
        is_new = self.random.random() < 0.7 or not self.n_keys
        numbers = range(self.n_keys, self.n_keys + n) if is_new else self.numbers(n)
        self.n_keys += n * is_new
        numbers = [*numbers, *numbers[: self.random.choice((0, 0, 2))]]
        rows = [tuple(self.value(x, number) for x in self.schema.column_names) for number in numbers]
        shape = self.shape(
            self.random.choice((Kind.INSERT, Kind.UPSERT)), columns=tuple(x.id for x in self.schema.columns)
        )
        types = tuple(x.type for x in self.schema.columns)
        if self.random.random() < 0.5:
            self.write(*(self.operation(shape, Row(types, row)) for row in rows))
        else:
            self.write(self.operation(shape, tuple(map(column_of, types, zip(*rows, strict=True)))))

    def update(self, n):
        name = self.random.choice([x for x in self.schema.column_names if x not in ("id", "name", "part")])
        column, (where, _) = self.ref(name), self.listed(self.key, [0])
        given = par(len(self.key), column.type)
        assigned = Assignment(column.column, apply("-", given, column) if name == "i" else given)
        shape, numbers = self.shape(Kind.UPDATE, where, assignments=(assigned,)), self.numbers(n)
        self.write(
            *(
                self.operation(shape, (*self.listed(self.key, [x])[1], self.value(name, x)))
                for x in numbers + numbers[:2]
            )
        )

    def delete(self, n):
        where, parameters = self.listed(self.random.choice((self.key, ("email",))), self.numbers(n))
        self.write(self.operation(self.shape(Kind.DELETE, where), parameters))

    def read(self, n):
        names = self.random.choice(
            (self.key, self.key, ("email",), ("id",), ("i",), ("at", "b"), ("part", "name"), ("n",))
        )
        where, parameters = self.listed(names, self.numbers(n))
        refs = [*map(self.ref, self.schema.column_names)]
        read = self.operation(
            self.shape(Kind.READ, where, projections=tuple(Projection(str(x), x) for x in refs)), parameters
        )
        expected = rows_of(self.kv.execute([read]))
        assert rows_of(self.scan.execute([read])) == expected
        if (found := self.scan.read_keys(read.shape, parameters)) is not None:
            assert sorted(map(repr, found)) == expected
            self.done[names] += bool(found)
        digest = Aggregate("sum", apply("hash_row", par(len(parameters), INT64), *refs), "digest")
        check = self.operation(self.shape(Kind.READ, where, aggregates=(digest,)), (*parameters, -7))
        ours, theirs = (digests_of(each.execute([check])[0].partials[0]) for each in self.engines)
        assert ours == theirs
        for pin, old_read, old_rows in self.pins:
            assert rows_of(pin.execute([old_read])) == old_rows
        if self.random.random() < 0.15:
            self.pins.append((self.scan.pin([1]), read, expected))
        if self.pins and self.random.random() < 0.3:
            self.pins.pop(0)[0].close()

    def disturb(self, _):
        choice, schema = self.random.randrange(4), self.schema
        ranges = self.random.choice((HALVES, (FULL_RING,)))
        kept = tuple(x for x in schema.columns if x.name != "extra")
        added = (ColumnDef("extra", INT64, id=100 + schema.version),) * (kept == schema.columns)
        if choice == 0:
            self.schema = msgspec.structs.replace(schema, columns=kept + added, version=schema.version + 1)
        for each in self.engines:
            if choice == 0:
                each.alter_table(self.schema)
            elif choice == 1:
                each.set_ranges(ranges)
            else:
                each.reclaim()

    def play(self):
        self.upsert(self.random.choice((1, 300)))
        moves = [self.upsert] * 4 + [self.read] * 4 + [self.update] * 3 + [self.delete, self.disturb]
        for self.age in range(200):
            self.random.choice(moves)(self.random.choice((1, 1, 1, 2, 7, 20)))
        assert self.scan.digest(1, FULL_RING) == self.kv.digest(1, FULL_RING)


def rows_of(results):
    (page,) = results[0].rows
    return sorted(map(repr, zip(*(column.to_list() for column in page.columns), strict=True)))


@pytest.fixture
def small_limits(monkeypatch):
    monkeypatch.setattr(locator, "TAIL_ROWS", 40)
    monkeypatch.setattr(locator, "RUN_BITS", 6)
    monkeypatch.setattr(dictionary, "DECODED_MAX", 50)
    monkeypatch.setattr(tables, "GC_STRINGS_MIN", 20)
    monkeypatch.setattr(segment, "RECYCLED_BYTES", 64)


@quick_cases("numpy-1", "numba-0")
@pytest.mark.differential
@pytest.mark.parametrize("seed", range(scaled(3, 45)))
def test_key_operations_equal_the_reference_engine(seed, kernel_set, small_limits):
    game = Game(seed)
    game.play()
    assert game.done[game.key]
    assert game.done["email",]


def test_a_descriptor_that_is_not_cleared_is_noticed(small_limits, monkeypatch):
    monkeypatch.setattr(DescribedColumns, "__setitem__", dict.__setitem__)
    with using("numba"), pytest.raises(AssertionError):
        Game(0).play()


def test_hashes_do_not_depend_on_the_kernels(kernel_set):
    numbers = [
        sign * (1 << bits) + near
        for bits in (0, 5, 7, 8, 15, 16, 31, 32, 62)
        for sign in (1, -1)
        for near in (-1, 0)
    ]
    strings = [each * n for each in ("é", b"\0") for n in (0, 1, 31, 32, 64, 127, 128, 129, 256, 70_000)]
    values = [*numbers, *strings, -1 << 63, None, True, False, 0.0, -0.0, -float("nan"), float("inf"), 0.1]
    for rows in ([*zip(values)], [tuple(values)], [()], []):
        assert hash_each(-3, rows) == [hash_row(-3, *row) for row in rows]


@pytest.mark.parametrize("name", ["k", "email"])
def test_the_calls_of_a_compiled_read_do_not_depend_on_its_size(name):
    bench = Bench(table(("email", TEXT), ("v", INT64)))
    rows = [(key, f"{key}@example.org", key) for key in range(20_000)]
    for start in range(0, len(rows), 5_000):
        bench.load(*rows[start : start + 5_000])
    column = bench.col(name)
    shape = msgspec.structs.replace(
        bench.read_shape(apply("in", column, par(0, column.type, True))), names=-1
    )
    with using("numba"):
        for wanted in (rows[:1], rows[::100]):
            keys = (tuple(row[column.column] for row in wanted),)
            bench.run(bench.operation(shape, *keys))
            bench.engine.read_keys(shape, keys)  # Its first call imports a module.
            found, n_calls = count_calls(bench.engine.read_keys, shape, keys)
            assert found == wanted
            assert n_calls < 25


def test_a_handle_keeps_replaced_arrays_alive_and_nothing_else_does():
    stored = segment.Segment(0, 8, {0: DataType.FLOAT32})
    stored.describe()
    handle, array = stored.descriptor.handle, weakref.ref(stored.data[0])
    stored.drop_column(0)
    assert not stored.descriptor.is_filled
    assert array() is not None
    del handle
    assert array() is None


def test_only_quick_lookups_by_other_columns_need_no_cycle(kernel_set):
    bench = Bench(table(("email", TEXT), ("v", INT64), constraints=(Unique(("email",)),)))
    bench.load(*((key, f"{key}@example.org", key % 2) for key in range(3_000)))
    engine, (email, v) = bench.engine, (apply("=", x, par(0, x.type)) for x in map(bench.col, ("email", "v")))
    by_email, by_v = bench.read_shape(email, "k"), bench.read_shape(v, "k")
    assert engine.read_keys(by_email, ("7@example.org",)) == [(7,)]
    assert engine.read_keys(by_email, ("absent",)) == engine.read_keys(by_email, (None,)) == []
    assert engine.read_keys(by_v, (1,)) is None
    assert engine.are_by_key([by_email])
    assert not engine.are_by_key([by_v])
    n_scanned = engine.statistics()["rows_scanned"]
    bench.write(bench.operation(Shape(Kind.DELETE, 1, 1, email), "7@example.org"))
    assert bench.read(email, "7@example.org") == []
    assert bench.write(bench.insert((8, "a", 0), (7, "b", 0), (7, "c", 0))).counts[0].rejected == 2
    assert engine.statistics()["rows_scanned"] == n_scanned


@pytest.mark.parametrize("n_keys", [3, 300])
def test_only_a_long_list_of_keys_is_deferred(n_keys):
    bench = Bench(table())
    bench.engine = ScanEngine(long_rows=10)
    bench.engine.set_ranges([FULL_RING])
    bench.engine.create_table(bench.schema)
    bench.load(*zip(range(500)))
    shape = bench.read_shape(apply("in", bench.col("k"), par(0, INT64, True)))
    results = bench.engine.execute_or_defer([bench.operation(shape, tuple(range(n_keys)))])
    assert (bool(results), bool(bench.engine.deferred())) == (n_keys == 3, n_keys > 3)
