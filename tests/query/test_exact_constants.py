"""Constants that Python finds equal, or prints alike, are not taken for one another."""

from decimal import Decimal
from itertools import permutations

import pyarrow as pa
import pytest

import crescando
from crescando import col, lit
from crescando.errors import TypeMismatchError
from crescando.expressions.strings import parse_output
from tests.scale import quick_cover
from tests.sql.paths import BOTH_PATHS, in_duckdb
from tests.stored_sql import stored_sql

LITERALS = "3", "3.0", "3.00", "3e0", "3.0000000000000001", "0.0", "0e0", "-0e0"
VALUES = 1, 1.0, Decimal("1"), Decimal("1.0"), Decimal("1.00"), 0, 0.0, -0.0, float("nan")


@pytest.fixture(scope="module")
def store():
    with crescando.open(timeout_s=120) as opened:
        opened.sql("CREATE TABLE t (id INT PRIMARY KEY, amount DECIMAL(4,2), x DOUBLE PRECISION)")
        opened.sql("INSERT INTO t VALUES (1, 0.10, 0.1), (2, 0.10, 0.1)")
        opened.sql("CREATE TABLE d (id INT PRIMARY KEY, y DOUBLE PRECISION)")
        opened.sql("INSERT INTO d VALUES (1, 2.5)")
        yield opened


@quick_cover
@pytest.mark.parametrize(
    ("query", "output"),
    [
        ("SELECT {} FROM t", "amount * @"),
        ("SELECT {} FROM t", "sum(amount * @)"),
        ("SELECT {} FROM t", "max(amount) * @"),
        ("SELECT {} FROM t", "count(*) FILTER (WHERE id * 3 IN (@))"),
        ("SELECT DISTINCT {} FROM t", "amount * @"),
        ("SELECT {} FROM t GROUP BY ALL", "amount * @"),
        ("SELECT {} FROM t JOIN d USING (id)", "amount * @"),
        ("SELECT {} FROM t JOIN d USING (id)", "sum(amount * @)"),
        ("SELECT {} FROM t", "x * @"),
        ("SELECT {} FROM t GROUP BY ALL", "x * @"),
        ("SELECT {}", "@"),
    ],
)
@pytest.mark.parametrize("run", BOTH_PATHS)
def test_an_output_does_not_depend_on_a_similar_one(store, run, query, output):
    outputs = [output.replace("@", each) for each in LITERALS]
    alone = [run(store, query.format(each)).rows()[0][0] for each in outputs]

    for step in (1, -1):
        together = run(store, query.format(", ".join(outputs[::step]))).rows()[0]
        assert repr(list(together[::step])) == repr(alone)


def test_a_key_of_a_stored_view_may_be_selected_in_another_spelling_and_keeps_that_type(store):
    found = stored_sql(store, "SELECT amount * 3.0, amount * 3.00, count(*) FROM t GROUP BY amount * 3e0")

    assert repr(found.rows()) == repr([(Decimal("0.300"), Decimal("0.3000"), 2)])


@pytest.mark.parametrize(
    "query",
    [
        "SELECT x * 0e0, x * -0e0 FROM t GROUP BY x * 0e0, x * -0e0",
        "SELECT DISTINCT x * 0e0, x * -0e0 FROM t ORDER BY x * -0e0",
        "SELECT x * 0e0, y * -0e0 FROM t LEFT JOIN d ON y > 0e0 AND x > -0e0 LIMIT 1",
        "SELECT min(x) OVER () * 0e0, lag(x, 5, -0e0) OVER () FROM t LIMIT 1",
    ],
)
def test_duckdb_takes_both_zeros_in_every_clause(store, query):
    (row,) = in_duckdb(store, query).rows()

    assert row == (0.0, 0.0)


def test_a_negated_cast_is_not_the_cast_of_a_negative_number(store):
    assert store.sql("SELECT min(CAST(-32768 AS SMALLINT)) FROM t").rows() == [(-32768,)]
    with pytest.raises(TypeMismatchError, match="smallint out of range"):
        store.sql("SELECT min(CAST(-32768 AS SMALLINT)), min(-CAST(32768 AS SMALLINT)) FROM t")


def test_similar_expressions_are_not_the_same():
    terms = [parse_output(f"a * {each}", 0)[1] for each in LITERALS]
    terms += [lit(each) for each in (*VALUES, True)] + [col("a").isin([each]) for each in VALUES]

    assert not any(a.same_as(b) for a, b in permutations(terms, 2))
    assert terms[1].same_as(parse_output("a*3.0", 0)[1])


@pytest.mark.parametrize(
    "query",
    [
        "SELECT amount * ? FROM t WHERE id = 1",
        "SELECT x * ? FROM t WHERE x > 0",
        "SELECT max(x) * ? FROM t",
        "SELECT x * ? FROM t JOIN d USING (id)",
        "SELECT y * ? FROM t JOIN d USING (id)",
    ],
)
def test_a_parameter_does_not_depend_on_those_of_other_executions(store, query):
    # A comment gives each value a plan of its own.
    alone = [store.sql(f"{query} -- {n}", (each,)).rows() for n, each in enumerate(VALUES)]
    handles = [store.sql_nowait(query, (each,)) for each in VALUES * 2]

    assert repr([each.result().rows() for each in handles]) == repr(alone * 2)


class TestDecimalsInFloat32:
    """The table API rounds only floats. SQL rounds and compares as PostgreSQL does."""

    @pytest.fixture
    def samples(self, store):
        store.sql("CREATE TABLE samples (id INT PRIMARY KEY, x REAL)")
        yield store.table("samples")
        store.sql("DROP TABLE samples")

    @pytest.mark.parametrize("digits", ["16777217", "0.1", "1.000000000931322574615478515625"])
    def test_the_table_api_rejects_one_that_would_be_rounded(self, store, samples, digits):
        value = Decimal(digits)
        samples.insert({"id": [1], "x": [Decimal("16777216")]}).result()
        for write in (
            lambda: samples.insert({"id": [2], "x": [value]}),
            lambda: samples.insert([{"id": 2, "x": value}]),
            lambda: samples.insert(pa.table({"id": [2], "x": [value]})),
            lambda: samples.update("id = 1", {"x": value}),
        ):
            with pytest.raises(TypeMismatchError, match="no exact representation as float32"):
                write().result()

        assert store.sql("SELECT * FROM samples").rows() == [(1, 16777216.0)]

    def test_sql_rounds_what_it_stores(self, store, samples):
        store.sql("INSERT INTO samples VALUES (1, ?), (2, 16777217.0), (3, 0)", (Decimal("16777217"),))
        store.sql("INSERT INTO samples VALUES (4, ?)", (Decimal("16777217"),))
        store.sql("UPDATE samples SET x = ? WHERE id = 3", (Decimal("16777217"),))
        store.sql("INSERT INTO samples SELECT 5, CAST(16777217 AS DECIMAL(9,0))")

        assert store.sql("SELECT x FROM samples").rows() == [(16777216.0,)] * 5

    @pytest.mark.parametrize("test", ["x = ?", "x IN (?)", "x >= ? AND x <= ?"])
    def test_a_comparison_rounds_to_float64_only(self, store, samples, test):
        store.sql("INSERT INTO samples VALUES (1, 0.1), (2, 16777216), (3, 0.5)")

        for digits, expected in (("0.1", []), ("16777217", []), ("16777216", [(2,)]), ("0.5", [(3,)])):
            values = (Decimal(digits),) * test.count("?")
            assert store.sql(f"SELECT id FROM samples WHERE {test}", values).rows() == expected
