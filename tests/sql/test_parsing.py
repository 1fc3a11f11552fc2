"""Syntax errors, limits and scripts."""

import pickle

import pytest

import crescando
from crescando.errors import SqlError
from crescando.sql.dialects import CRESCANDO, POSTGRES
from crescando.sql.lexer import LENGTH_MAX, scan
from crescando.sql.parser import parse
from crescando.sql.scripts import is_complete, located_statements
from tests.sql.scripts import split_statements


@pytest.fixture(scope="module")
def store():
    with crescando.open() as opened:
        opened.sql("CREATE TABLE t (a int, b int)")
        yield opened


@pytest.mark.parametrize(
    "marked",
    [
        "^SELEC 1",
        "SELECT a, ^FROM t",
        "SELECT a FORM ^t",
        "SELECT * ^FORM t",
        "SELECT a AS FROM ^t",
        "SELECT a ^DESC FROM t",
        "SELECT a ^? FROM t",
        "SELECT 'a' ^'b'",
        "SELECT ^1x",
        "SELECT ^'open",
        "SELECT 1 ^/* open",
        "SELECT (1^",
        "SELECT 1^)",
        "SELECT abs(1,^)",
        "SELECT ^DEFAULT",
        "SELECT CAST(1 AS ^money)",
        "SELECT CASE WHEN a ^b END",
        "SELECT a BETWEEN b ^c FROM t",
        "SELECT a FROM t GROUP BY^",
        "SELECT a FROM t ORDER BY a ASC ^DESC",
        "SELECT a FROM t LIMIT 1 ^WHERE a",
        "DELETE FROM t WHERE^",
        "DELETE FROM t ^'a = 1'",
        "INSERT INTO t ^* FROM u",
        "DELETE FROM t WHERE a IN^",
        "UPDATE t SET a = 1 WHERE b ^WHERE c",
        "INSERT INTO t VALUES (1),^",
        "INSERT INTO t VALUES (1), (2,^, 3)",
    ],
)
def test_error_position(store, marked):
    with pytest.raises(SqlError) as caught:
        store.sql(marked.replace("^", ""))
    assert caught.value.position == marked.index("^") + 1


def test_message_shows_the_line_and_a_caret(store):
    with pytest.raises(SqlError) as caught:
        store.sql("SELECT a\n\tFROM 表 WHERE = 1\nLIMIT 1")
    assert str(pickle.loads(pickle.dumps(caught.value))).splitlines() == [
        'syntax error at or near "="',
        "LINE 2:  FROM 表 WHERE = 1",
        23 * " " + "^",
    ]


def test_limits_of_the_stored_grammar():
    for text, problem in [
        (" " * (LENGTH_MAX + 1), "characters"),
        ("SELECT " + "1," * CRESCANDO.tokens_max, "tokens"),
        ("SELECT " + "(" * 33 + "1" + ")" * 33, "nested"),
        ("SELECT " + "NOT " * 33 + "a", "nested"),
    ]:
        with pytest.raises(SqlError, match=problem):
            parse(text)
    assert parse("SELECT " + "(" * 32 + "1" + ")" * 32).tree.key == "select"


def test_scripts():
    script = "-- a;\nSELECT ';''', \";\" /* ; */ - 1;; SELECT 2 ; -- end"
    assert split_statements(script) == ["SELECT ';''', \";\" /* ; */ - 1", "SELECT 2"]
    assert is_complete(script)
    assert not any(map(is_complete, ["", "SELECT 1", "SELECT ';", "SELECT 1; /* ;", "SELECT 1 -- ;"]))


@pytest.mark.parametrize("dialect", [CRESCANDO, POSTGRES], ids=lambda each: each.name)
def test_rules_that_sql_shares_with_the_stored_grammar(dialect):
    rule = "CREATE RULE r AS ON DELETE TO t DO (SELECT ');'; SELECT $$)$$)"
    script = f"/* SELECT 1 */ SELECT 1;\n{rule}; -- end"
    assert located_statements(script) == [("SELECT 1", 15), (rule, 25)]
    strings = r"'a''b' E'\ud83d\ude00\x41\101''\'' $x$'$x$"
    assert [each.value for each in scan(strings, dialect)] == ["a'b", "\U0001f600AA''", "'"]


def test_rules_that_differ_in_the_stored_grammar():
    def values(dialect):
        return [each.value for each in scan("Ab /* /* */ x */ N'a '\n'b' E'\\v' <=-1", dialect)]

    assert values(CRESCANDO) == ["Ab", "x", "*", "/", "a", "b", "\v", "<=", "-", "1"]
    assert values(POSTGRES) == ["ab", "a b", "v", "<=", "-", "1"]


def test_keywords_that_released_programs_can_use_as_names():
    with crescando.open() as store:
        store.sql('CREATE TABLE films (id INT PRIMARY KEY, "cast" INT, "is" INT)')
        store.sql("INSERT INTO films VALUES (1, 7, 8), (2, 7, NULL)")
        assert (
            len(store.table("films").select(where="cast = 7 AND is IS NOT NULL AND CAST(cast AS INT) < is"))
            == 1
        )
        assert store.sql("SELECT id AS default FROM films WHERE id = 2").dicts() == [{"default": 2}]
