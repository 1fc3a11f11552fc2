"""Compares the column types that widening conversions give with PostgreSQL's."""

from itertools import combinations

import pytest

import crescando
from crescando.sql.postgres.fields import oid_of
from tests.query.composed.comparison import postgres
from tests.system import require

TYPES = ("int2", "int4", "int8", "numeric", "float4", "float8")
TABLE = f"CREATE TABLE t (k int PRIMARY KEY, {', '.join(f'c_{each} {each}' for each in TYPES)})"
ROW = "INSERT INTO t VALUES (1, -32768, -2147483648, 3, 4, 5, 6)"

EXPRESSIONS = (
    "{x}::{wide}",
    "-{x}::{wide}",
    "abs({x}::{wide})",
    "{x}::{wide} / -1::int2",
    "nullif({x}::{wide}, 0::{wide})",
    "coalesce({x}, 0::{wide})",
    "coalesce({x}, NULL::{wide})",
    "CASE WHEN k = 1 THEN {x} ELSE NULL::{wide} END",
    "greatest({x}, {y})",
    "max({x}::{wide}) OVER ()",
    "(SELECT {x}::{wide} FROM t)",
    "NULL::{narrow}::{wide}",
    "1::{narrow}::{wide}",
)
QUERIES = (
    f"SELECT {', '.join(f'{each} AS x{n}' for n, each in enumerate(EXPRESSIONS))} FROM t",
    "SELECT {x}::{wide} FROM t",
    "SELECT {x}::{wide} FROM t GROUP BY {x}::{wide} HAVING {x}::{wide} < 9 ORDER BY 1",
    "SELECT {x} FROM t UNION ALL SELECT NULL::{wide} WHERE false",
    "SELECT x FROM (SELECT {x} AS x FROM t) AS a LEFT JOIN (SELECT {y} AS x FROM t) AS b USING (x)",
)


@pytest.fixture(scope="module")
def oracle():
    require("postgres")
    with postgres() as server:
        server.main.execute(f"{TABLE}; {ROW}")
        yield server.main


@pytest.fixture(scope="module")
def store():
    with crescando.open() as opened:
        opened.sql(TABLE)
        opened.sql(ROW)
        yield opened


@pytest.mark.parametrize(("narrow", "wide"), list(combinations(TYPES, 2)))
def test_a_widened_column_has_the_wide_type(oracle, store, narrow, wide):
    for template in QUERIES:
        query = template.format(x=f"c_{narrow}", y=f"c_{wide}", narrow=narrow, wide=wide)
        cursor = oracle.execute(query)
        expected = [each.type_code for each in cursor.description], cursor.fetchall()
        store.sql(f"CREATE VIEW v AS {query}")
        store.sql(f"CREATE TABLE copied AS {query}")
        store.sql(f"CREATE VIEW nested AS SELECT * FROM ({query}) AS q")
        answers = {name: store.sql(f"SELECT * FROM {name}") for name in ("v", "copied", "nested")}
        store.sql("DROP VIEW v, nested")
        store.sql("DROP TABLE copied")
        for name, answer in answers.items():
            assert (list(map(oid_of, answer.types)), answer.rows()) == expected, f"{name}: {query}"


def test_arithmetic_on_a_widened_column_of_a_view_does_not_overflow(store):
    store.sql("CREATE VIEW widened AS SELECT c_int4::int8 AS x FROM t")
    assert store.sql("SELECT x * 2 FROM widened").rows() == [(-(1 << 32),)]


def test_arithmetic_on_a_bigint_constant_cast_to_numeric_returns_decimals():
    with crescando.open() as opened:
        query = "SELECT 5::int8::numeric + 1, 5::int8::numeric * i FROM (VALUES (2)) v (i)"
        assert list(map(repr, opened.sql(query).rows()[0])) == ["Decimal('6')", "Decimal('10')"]
