"""The parameters ``?`` and ``:name`` work wherever ``$1`` does, and change no statement of PostgreSQL."""

import pytest

import crescando
from crescando import DataType
from crescando.errors import PostgresError


@pytest.fixture(scope="module")
def store():
    with crescando.open() as opened:
        opened.sql("CREATE TABLE t (id int PRIMARY KEY, s text, a int[])")
        opened.sql_many("INSERT INTO t VALUES (?, ?, ?)", [(1, "one", [1, 2, 3]), (2, "?", None)])
        opened.sql_many("INSERT INTO t (id, s) VALUES (:id, :s)", [{"s": ":id", "id": 3}])
        yield opened


@pytest.mark.parametrize(
    ("sql", "params", "expected"),
    [
        ("SELECT s FROM t WHERE id=?", (1,), [("one",)]),
        ("SELECT ?*?, ?-1, ?::text||?", (300, 300, 5, 7, "x"), [(90_000, 4, "7x")]),
        ("SELECT id FROM t WHERE s = '?' AND id >=? /* ? */ -- ?", [2], [(2,)]),
        ("SELECT id FROM t WHERE id BETWEEN?AND?ORDER BY id LIMIT?", (2, 3, 1), [(2,)]),
        ("SELECT id FROM t WHERE ? IS NULL AND id = 1", (None,), [(1,)]),
        ("SELECT id FROM t WHERE :s IS NULL OR s = :s", {"s": "one"}, [(1,)]),
        ("SELECT id FROM t WHERE s = ':id' AND id = :Id::int", {"Id": "3"}, [(3,)]),
        ("SELECT :b - :a, :a LIMIT:b", {"a": 1, "b": 5}, [(4, 1)]),
        (
            "SELECT ARRAY[:a, :end], a[:id], a[id:id], a[(:a)] FROM t WHERE id = :a",
            {"a": 1, "end": 2},
            [([1, 2], [1], [1], 1)],
        ),
        ("SELECT a[:id], a[2:id + 2] FROM t WHERE id = ?", (1,), [([1], [2, 3])]),
        ("SELECT a[:id] FROM t WHERE id = 1", (), [([1],)]),
        (
            "SELECT json_object('k':id, s:id)::text FROM t WHERE id = :id",
            {"id": 1},
            [('{"k" : 1, "one" : 1}',)],
        ),
        ("SELECT $1 * $2, '?'", (300, 300), [(90_000, "?")]),
    ],
)
def test_parameters(store, sql, params, expected):
    assert store.sql(sql, params).rows() == expected
    for _ in range(3):
        assert store.sql_nowait(sql, params).result().rows() == expected


@pytest.mark.parametrize(
    ("sql", "params", "message"),
    [
        ("SELECT ?, ?", (1,), r"no value for parameter \$2"),
        ("SELECT id FROM t WHERE id = ?", (), r"no value for parameter \$1"),
        ("SELECT ?", (1, 2), r"no parameter \$2"),
        ("SELECT :a, :b", {"a": 1}, "no value for parameter :b"),
        ("SELECT :a", {"a": 1, "c": 2}, "no parameter :c"),
        ("SELECT :a", (1,), "pass a mapping"),
        ("SELECT ?", {"a": 1}, "pass a sequence"),
    ],
)
def test_values_must_match_the_parameters(store, sql, params, message):
    with pytest.raises(PostgresError, match=message) as raised:
        store.sql(sql, params)
    assert raised.value.sqlstate == "42P02"


@pytest.mark.parametrize(
    ("sql", "params"),
    [("SELECT ?,?,nothing, ? FROM t", (1, 2, 3)), ("SELECT :first + nothing", {"first": 1})],
)
def test_an_error_points_into_the_statement_as_it_was_written(store, sql, params):
    with pytest.raises(PostgresError) as raised:
        store.sql(sql, params)
    assert raised.value.position == sql.index("nothing") + 1


def test_describe(store):
    assert store.describe("SELECT 1 FROM t WHERE id = ? AND s = ?").parameters == (
        DataType.INT32,
        DataType.STRING,
    )
    described = store.describe("SELECT :b FROM t WHERE id = :a", {"b": DataType.DATE})
    assert described.parameters == (DataType.DATE, DataType.INT32)


@pytest.mark.parametrize(
    ("sql", "params", "names", "rows"),
    [
        ('SELECT `s` AS `it\'s "q"` FROM `t` WHERE `t`.`id` = ?', (1,), ('it\'s "q"',), [("one",)]),
        ("SELECT [s] AS [paid?], a[id] FROM [t] WHERE [id] = :id", {"id": 1}, ("paid?", "a"), [("one", 1)]),
        (
            "SELECT a [id], ARRAY [id], '`s` [s]' AS c FROM t WHERE id = ?",
            (1,),
            ("a", "array", "c"),
            [(1, [1], "`s` [s]")],
        ),
    ],
)
def test_backticks_and_brackets_quote_names_unless_they_are_subscripts(store, sql, params, names, rows):
    result = store.sql(sql, params)
    assert (result.names, result.rows()) == (names, rows)
