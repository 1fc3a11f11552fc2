"""Query sets and the readers of their bitmaps equal the reference engine, beside writes and row errors."""

from collections import Counter
from random import Random

import msgspec
import numpy as np
import pytest

from crescando.compute.expressions.aggregate import finish
from crescando.compute.expressions.grouping import merge_groups
from crescando.compute.statement.shape import Aggregate, Kind, Projection, Shape, Sort
from crescando.engine.kv.engine import KvEngine
from crescando.engine.scan.engine import ScanEngine
from crescando.engine.scan.match import batch, bitmaps, comparisons, domains, operands, programs, query_sets
from crescando.engine.scan.read import collector, leading, numbering, totals
from crescando.errors import ReadFailedError
from crescando.schema import DataType
from crescando.types import FULL_RING, RING_MAX, KeyRange
from tests.engine.reports import reports
from tests.engine.scan.read.test_encodings import COLUMNS
from tests.engine.workbench import Bench, apply, par, table
from tests.scale import full_only, quick_cases, quick_cover, scaled

INT64, FLOAT64, STRING = DataType.INT64, DataType.FLOAT64, DataType.STRING
VALUES = {**COLUMNS, "name": (STRING, [f"N{n}x" for n in range(60)]), "few": (INT64, range(-2, 5))}
INTEGERS = ["tiny", "short", "medium", "three", "far", "edge", "few", "few"]
ARCS = [KeyRange(0, RING_MAX // 2), KeyRange(RING_MAX // 2 + 1, RING_MAX)]
OPERATORS = ["=", "<>", "<", "<=", ">", ">="]


class Statements:
    """Builds one random shape, and draws the parameters of its operations."""

    def __init__(self, rng, bench):
        self.rng, self.col, self.choices = rng, bench.col, []

    def given(self, kind, values, many=False):
        self.choices.append((values, many))
        return par(len(self.choices) - 1, kind, many)

    def draw(self):
        def one(values):
            return None if len(values) > 1 and self.rng.random() < 0.05 else self.rng.choice(values)

        return [
            tuple(one(values) for _ in range(self.rng.randrange(5))) if many else one(values)
            for values, many in self.choices
        ]

    def atom(self):
        rng, col, op = self.rng, self.col, self.rng.choice(OPERATORS)
        name, (a, b) = rng.choice([*VALUES]), map(col, rng.sample(INTEGERS, 2))
        word, small = col(rng.choice(["name", "code"])), range(-3, 1_000, 7)
        match rng.randrange(18):
            case 0 | 1 | 2:
                return apply(op, col(name), self.given(*VALUES[name]))
            case 3:
                return apply("is_null", col(name))
            case 4 | 5:
                return apply("in", col(name), self.given(*VALUES[name], many=True))
            case 6:
                return apply(
                    rng.choice(["like", "ilike"]), word, self.given(STRING, ["%1%", "n_x", "%", "_", "N2%"])
                )
            case 7:
                return apply(op, apply("lower", word), self.given(STRING, ["n1x", "n30x", "b", "zz"]))
            case 14:
                patterns = ["1x$", r"^N(2|3\d)", r"(\d\d)+x", r"\mn", *["("] * (rng.random() < 0.2)]
                return apply("regexp_like", word, self.given(STRING, patterns), self.given(STRING, ["i"]))
            case 15 | 16:
                many, patterns = rng.random() < 0.3, rng.choice([["[1-3]"], ["[1-3]", "x", "("]])
                part = apply("regexp_substr", word, self.given(STRING, patterns))
                part = apply("quote_nullable", part) if rng.random() < 0.3 else part
                return apply(
                    "in" if many else op, part, self.given(STRING, ["", "1", "3", "NULL", "'2'"], many)
                )
            case 8:
                return apply(
                    op, a, apply(rng.choice("+-"), b, self.given(INT64, rng.choice([small, [2**62, 0]])))
                )
            case 9:
                inner = apply(
                    rng.choice(["*", "div", "-"]), a, rng.choice([b, self.given(INT64, [2, 0, -1])])
                )
                many = rng.random() < 0.3
                return apply("in" if many else op, inner, self.given(INT64, [0, 1, 2, -2, 127], many))
            case 10:
                real = apply("*", col(rng.choice(["cents", "real", "odd"])), a)
                return apply(op, real, rng.choice([self.given(FLOAT64, [0.0, 19.99, np.nan]), col("cents")]))
            case 12:
                shifted = apply(
                    rng.choice("+-"), a, self.given(FLOAT64, rng.choice([[0.0, -1.0, 3.0], [0.5], [2.0**53]]))
                )
                return apply(op, col("whole"), shifted)
            case 11:
                filled = apply("coalesce", col("few"), self.given(INT64, [0, 9]))
                return apply(op, filled, self.given(FLOAT64, [0.0, 2.5, -np.inf]))
        return apply(op, col("price"), self.given(*rng.choice([(INT64, [0, -1]), (FLOAT64, [0.1, 1e300])])))

    def predicate(self, depth):
        if depth and self.rng.random() < 0.7:
            term = apply(self.rng.choice(["and", "or"]), self.predicate(depth - 1), self.predicate(depth - 1))
        else:
            term = self.atom()
        return apply("not", term) if self.rng.random() < 0.25 else term

    def output(self):
        rng, col = self.rng, self.col
        if rng.random() < 0.8:
            return col(rng.choice([*VALUES]))
        if rng.random() < 0.3:
            return apply(rng.choice(["lower", "quote_nullable"]), col("name"))
        return apply("div", col("medium"), self.given(INT64, rng.choice([[100], [100], [7, 0]])))

    def shape(self):
        rng, kind = self.rng, self.rng.randrange(8)
        where = self.predicate(2) if kind < 2 or rng.random() < 0.9 else None
        if kind == 0:
            name = rng.choice(["few", "name", "medium"])
            return Bench.update_shape(self, where, **{name: self.given(*VALUES[name])})
        if kind == 1:
            return Shape(
                Kind.DELETE,
                1,
                1,
                apply("and", where, apply("=", self.col("short"), self.given(*VALUES["short"]))),
            )
        if kind < 5:
            outputs = tuple(Projection(f"c{i}", self.output()) for i in range(rng.randint(1, 3)))
            if kind == 2:
                return Shape(Kind.READ, 1, 1, where, outputs)
            order = tuple(Sort(i, rng.random() < 0.5) for i in range(len(outputs)) if rng.random() < 0.6)
            return Shape(
                Kind.READ,
                1,
                1,
                where,
                outputs,
                order=order[::-1],
                limit=self.given(INT64, [rng.choice([0, 1, 3, 8, 40])]),
            )
        aggregates = [Aggregate("count", None, "n")]
        for place in range(rng.choice([0, 2, 3])):
            term = self.output()
            functions = ["count", "min", "max", "count_distinct"] + ["sum", "avg"] * 2 * term.type.is_number
            aggregates.append(Aggregate(rng.choice(functions), term, f"a{place}"))
        keys = tuple(self.output() for _ in range(rng.randrange(3)))
        return Shape(Kind.READ, 1, 1, where, (), tuple(aggregates), group_by=keys)


def _outcomes(results, ordered):
    found = {each.number: (each.key, each.text) for each in results.failed}
    found |= {each.number: repr(each) for each in reports(results.written)}
    for piece in results.rows:
        rows = list(map(repr, zip(*(column.to_list() for column in piece.columns), strict=True)))
        for number, start, stop in zip(piece.number.tolist(), piece.offsets, piece.offsets[1:], strict=False):
            found[number] = rows[start:stop] if number in ordered else sorted(rows[start:stop])
    for piece in results.partials:
        for index, number in enumerate(piece.number.tolist()):
            n, keys, states = merge_groups([piece.of_read(index)])
            try:
                columns = [each.to_list() for each in (*keys, *(finish(state, n) for state in states))]
                found[number] = sorted(map(repr, zip(*columns, strict=True)))
            except ReadFailedError:
                found[number] = "overflow"
    return found


def compare_with_reference(seed, n_batches=6):
    rng = Random(seed)
    bench = Bench(table(*((name, kind) for name, (kind, _) in VALUES.items())))
    engines = ScanEngine(rng.choice([100, 400])), KvEngine()
    columns = [(values, rng.choice((0, 0, 0.05, 0.5))) for _, values in VALUES.values()]
    rows = [(k, *(None if rng.random() < p else rng.choice(x) for x, p in columns)) for k in range(300)]
    load = bench.insert(*rows)
    for engine in engines:
        engine.set_ranges(ARCS)
        engine.create_table(bench.schema)
        engine.execute([load])
    for turn in range(n_batches):
        builders = [Statements(rng, bench) for _ in range(4)]
        drawn = [(each, each.shape()) for each in builders]
        drawn = [x for x in drawn for _ in range(rng.choice([1, 3, 9]) if x[1].kind is Kind.READ else 1)]
        rng.shuffle(drawn)
        operations = []
        for builder, shape in drawn:
            scopes = [FULL_RING, FULL_RING, ARCS[1], *[KeyRange(0, RING_MAX // 3)] * (turn == 3)]
            scope = rng.choice(scopes) if shape.kind is Kind.READ else FULL_RING
            operations.append(
                msgspec.structs.replace(bench.operation(shape, *builder.draw()), scope=(scope,))
            )
        ordered = {each.number for each in operations if each.shape.limit is not None}
        found, expected = (_outcomes(*engine.execute(operations), ordered) for engine in engines)
        for operation in operations:
            assert found[operation.number] == expected[operation.number], operation
        assert engines[0].digest(1, FULL_RING) == engines[1].digest(1, FULL_RING)


def scale_down(monkeypatch, seed):
    """Make a small table take the paths of a large one; each seed prefers others."""
    rng = Random(f"costs {seed}")
    for module, name, values in (
        (query_sets, "ROWS_MIN", [1]),
        (query_sets, "PAIR_COST", [0.0, 1e9, 1e9]),
        (batch, "PATH_COST_MIN", [np.inf]),
        (batch, "LARGE_GROUP", [2, 512]),
        (comparisons, "BITMAP_ROWS_MIN", [0]),
        (domains, "ROWS_PER_VALUE", [1]),
        (programs, "_CALL_COST", [0.0, 4e4]),
        (programs, "PATTERN_COST", [0.0, 25.0]),
        (numbering, "CELLS_MAX", [0, 200, 1 << 22]),
        (numbering, "CELLS_PER_ROW", [1, 128]),
        (programs, "LIST_MAX", [0, 32]),
        (programs, "LOOKUP_COST", [0.0, 0.7]),
        (operands, "SETS_PER_TABLE", [3, 32]),
        (bitmaps, "OPERATIONS_MAX", [4, 256]),
        (collector, "VALUES_MAX", [256, 1 << 21]),
        (collector, "PAIRS_MIN", [1, 1, 40]),
        (collector, "SHARED_MATCHES_MIN", [(0, 0), (0, 0), (2, 0)]),
        (leading, "ROWS_PER_STRIPE", [0]),
        (totals, "SLOTS_MAX", [5, 1 << 19]),
    ):
        monkeypatch.setattr(module, name, rng.choice(values))


@quick_cover
@pytest.mark.parametrize("seed", range(scaled(3, 60)))
def test_random_statements_equal_the_reference_engine(kernel_set, monkeypatch, seed):
    scale_down(monkeypatch, seed)
    compare_with_reference(seed)


def _count_calls(monkeypatch, calls, owner, name):
    function = getattr(owner, name)

    def counting(*arguments):
        calls[owner.__name__, name] += 1
        return function(*arguments)

    calls[owner.__name__, name] = 0
    monkeypatch.setattr(owner, name, counting)


@full_only
def test_the_random_statements_reach_every_operand_and_reader(monkeypatch):
    calls = Counter()
    for kind in (
        operands.StoredColumn,
        operands.DomainLookup,
        operands.ComputedValue,
        operands.ComputedString,
        operands.TruthOperand,
        operands.Sum,
        operands.Patterns,
    ):
        _count_calls(monkeypatch, calls, kind, "load")
    for owner, name in (
        (query_sets, "Doubtful"),
        (comparisons.ComparisonTable, "select"),
        (totals.Totals, "add"),
        (totals, "_reduce"),
        (leading, "first_key"),
        (leading, "leading_rows"),
    ):
        _count_calls(monkeypatch, calls, owner, name)
    for seed in range(40):
        scale_down(monkeypatch, seed)
        compare_with_reference(seed)
        if all(calls.values()):
            break
    assert all(calls.values()), calls


@quick_cases(every=3)
@pytest.mark.parametrize(
    ("owner", "name", "planted"),
    [
        (operands, "_failing", lambda value: None),
        (programs, "IS_NULL", programs.NOT_NULL),
        (totals, "magnitude_of", lambda numbers: 0),
        (leading, "_bounds", lambda minima, limits: minima.min(axis=1)),
    ],
)
def test_planted_bugs_are_found(monkeypatch, owner, name, planted):
    def search():
        for seed in range(40):
            scale_down(monkeypatch, seed)
            compare_with_reference(seed)

    monkeypatch.setattr(owner, name, planted)
    with pytest.raises(AssertionError):
        search()
