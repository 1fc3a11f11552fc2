"""Expression strings of the table API have the syntax of the stored grammar, and the meaning of SQL."""

from datetime import UTC, datetime

import pytest

import crescando
from crescando.errors import PredicateError, SqlError, TypeMismatchError
from crescando.expressions.parser import parse_where
from crescando.query.bind.translate import StatementTranslator
from crescando.sql.dialects import CRESCANDO, EXPRESSION
from crescando.sql.parser import parse

PREFIX = "SELECT 1 FROM t WHERE "


def in_statement(predicate):
    parsed = parse(PREFIX + predicate)
    return StatementTranslator(parsed).expression(parsed.tree.args["where"].this)


@pytest.fixture
def store():
    with crescando.open() as store:
        store.sql("CREATE TABLE t (a INT PRIMARY KEY, b INT, data BLOB, at TIMESTAMPTZ)")
        store.sql("INSERT INTO t (a, b, data) VALUES (1, 1, x'00ff'), (2, 1, NULL), (3, 2, x'01')")
        yield store


@pytest.mark.parametrize(
    "predicate",
    [
        "?",
        "(a, b) > (1, ?)",
        "(a, b) NOT IN ((1, 2), (:x, :x))",
        "a IN (1, -2.50, 1e3, 'it''s', NULL, TRUE)",
        "a IN (?, b, DATE '2024-01-31')",
        "position('a' IN ('b')) = 1",
        "a = x'00ff'",
        "a < isnull AND b BETWEEN isnull AND 2",
        "a < TIMESTAMP '2024-01-31 10:00' AND b < TIMESTAMPTZ '2024-01-31 10:00+01:00'",
        "CAST(a AS varchar(3)) = b::bytea::character varying",
        "a::decimal = b::timestamp without time zone",
        "a > 0 IS NOT TRUE OR a IS DISTINCT FROM b = 1",
        "a + INTERVAL ? DAY > now() - INTERVAL '1 hour'",
        "trim(LEADING 'x' FROM a) NOT ILIKE ? ESCAPE '!'",
        "extract(YEAR FROM a) = extract('year' FROM b)",
        '"a ""b""\nc" = left(date, 0.1 + 0.2)',
    ],
)
def test_same_expression(predicate):
    assert repr(parse_where(predicate)) == repr(in_statement(predicate))


@pytest.mark.parametrize(
    "marked",
    [
        "a = ^'x",
        "a ^& b",
        "a = 1 ^2",
        "abs(1,^) = 1",
        "^coth(a) = 1",
        "a::^money = 1",
        "? = ^:x",
        "a = ^x'0'",
    ],
)
def test_same_error(marked):
    predicate = marked.replace("^", "")
    with pytest.raises(PredicateError) as expression:
        parse_where(predicate)
    with pytest.raises(SqlError) as statement:
        in_statement(predicate)

    assert type(expression.value) is PredicateError
    assert expression.value.message == statement.value.message
    assert expression.value.position == statement.value.position - len(PREFIX) == marked.index("^")


@pytest.mark.parametrize(
    ("predicate", "keys"),
    [("(b, a) > (1, 1)", [2, 3]), ("(a, b) IN ((1, 1), (3, 1))", [1]), ("data = x'00ff'", [1])],
)
def test_same_rows(store, predicate, keys):
    assert store.table("t").select("a", predicate, order_by="a").column("a") == keys
    assert store.sql(f"SELECT a FROM t WHERE {predicate} ORDER BY a").column("a") == keys


@pytest.mark.parametrize("word", sorted(CRESCANDO.reserved - EXPRESSION.reserved))
def test_only_statements_reserve_the_keywords_of_clauses(word):
    assert repr(parse_where(f"{word} = 1")) == f"col({word!r}) == 1"


@pytest.mark.parametrize(("lenient", "meant"), [("a IN", "a IN ()"), ("a BETWEEN 1 b", "a BETWEEN 1 AND b")])
def test_only_expression_strings_tolerate_omissions(lenient, meant):
    assert repr(parse_where(lenient)) == repr(in_statement(meant))
    with pytest.raises(SqlError):
        in_statement(lenient)


def test_only_statements_group_by_position(store):
    with pytest.raises(crescando.errors.PredicateError, match="position"):
        store.table("t").aggregate(group_by="1", n=crescando.agg.count())
    assert store.sql("SELECT b, count(*) FROM t GROUP BY 1 ORDER BY 1").rows() == [(1, 2), (2, 1)]


def test_only_statements_store_a_plain_string_without_a_zone(store):
    table = store.table("t")
    with pytest.raises(TypeMismatchError):
        table.update("a = 1", "at = '2024-01-31 10:00'")
    table.update("a = 1", "at = TIMESTAMP '2024-01-31 10:00'").result()
    store.sql("UPDATE t SET at = '2024-01-31 10:00' WHERE a = 2")

    assert table.select("at", "a < 3").column("at") == [datetime(2024, 1, 31, 10, tzinfo=UTC)] * 2


def test_items_of_a_set_list_choose_their_own_parameter_style(store):
    store.table("t").update(set="data = :x, b = ?", where="a = 1", params={"x": b"z", 0: 7}).result()
    assert store.sql("SELECT b, data FROM t WHERE a = 1").rows() == [(7, b"z")]
