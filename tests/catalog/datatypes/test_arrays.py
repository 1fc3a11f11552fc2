"""The stored form of arrays, their limits, and arrays in definitions."""

import math
from decimal import Decimal
from itertools import product

import pytest

import crescando
from crescando import DataType
from crescando.catalog.datatypes.array_literals import ELEMENTS_MAX, join_array, split_array
from crescando.errors import CrescandoError
from tests.scale import full_only
from tests.stored_sql import stored_sql

ASCENDING = {
    "bool": [False, True],
    "int8": [-128, -1, 0, 127],
    "int64": [-(1 << 63), 0, 256, (1 << 63) - 1],
    "float32": [-math.inf, -1.5, 0.0, 0.25, math.nan],
    "float64": [-1e300, -5e-324, 0.0, math.inf, math.nan],
    "string": ["", "\0", "\0\2", "\1", "\1\0", "\2", "a", "é"],
    "bytes": [b"", b"\0", b"\0\0", b"\1\1", b"\1\2", b"\xff"],
    "vardecimal": list(map(Decimal, ["-10", "-0.50", "0.0", "1.00", "1.000000000000000000001"])),
}


@pytest.fixture(scope="module")
def store():
    with crescando.open() as opened:
        yield opened


@pytest.mark.parametrize("name", ASCENDING)
def test_stored_arrays_sort_by_their_elements_with_null_last(name):
    own, values = DataType(f"{name}[]").descriptor, [*ASCENDING[name], None]
    ranks = sorted(each for n in range(4) for each in product(range(len(values)), repeat=n))
    arrays = [[values[n] for n in each] for each in ranks]
    stored = list(map(own.pack, arrays))
    assert stored == sorted(set(stored))
    assert repr(list(map(own.unpack, stored))) == repr(arrays)


def test_the_stored_form_is_permanent():
    assert DataType("int16[]").descriptor.parse("[0:1]={-1,NULL}").hex() == "017fff0200000080000000"
    assert DataType("string[]").descriptor.pack(["a\0", None]).hex() == "016101010002000080000001"


def test_an_array_survives_its_string_form():
    elements = ["a", "b c", 'd,"', None, "NULL", "", "\\", "{}"]
    assert join_array(elements) == r'{a,"b c","d,\"",NULL,"NULL","","\\","{}"}'
    assert split_array(join_array(elements)) == elements


def test_array_columns_take_literals_and_lists(store):
    store.sql("CREATE TABLE own (id INTEGER PRIMARY KEY, a INTEGER[], b JSONB[])")
    store.sql("INSERT INTO own (id, a) VALUES (1, '{3,NULL}'), (2, ?)", [[4]])
    assert store.sql("SELECT a FROM own WHERE 3 = ANY (a)").rows() == [([3, None],)]
    query = "SELECT array_agg(x ORDER BY x) FROM (SELECT unnest(a) AS x FROM own) AS u"
    assert store.sql(query).rows() == [([3, 4, None],)]


def test_defaults_and_checks_take_arrays(store):
    def run(sql, *parameters):
        return store.sql(sql, parameters).rows()

    store.sql(
        "CREATE TABLE ruled (tags varchar(2)[] DEFAULT ARRAY['a'] CHECK (tags <@ '{a,b}'),"
        " sizes integer[] DEFAULT '{}' CHECK (0 < ALL (sizes)))"
    )
    assert run("INSERT INTO ruled DEFAULT VALUES RETURNING *") == [(["a"], [])]
    for row, sqlstate in [((["c"], []), "23514"), (([], [1, 0]), "23514"), ((["abc"], []), "22001")]:
        with pytest.raises(CrescandoError) as caught:
            run("INSERT INTO ruled VALUES ($1, $2)", *row)
        assert caught.value.sqlstate == sqlstate


def test_array_filters_run_in_the_scan(store):
    def plan(test, *parameters):
        query = f"EXPLAIN SELECT id FROM scanned WHERE {test}"
        return str(store.sql(query, parameters).rows())

    store.sql("CREATE TABLE scanned (id INTEGER PRIMARY KEY, tags TEXT[])")
    assert "DuckDB" in plan("'a' IN (SELECT unnest(tags))")
    assert "DuckDB" not in plan("'a' = ANY (tags) OR tags && $1 OR 'b' LIKE ALL (tags[2:])", ["a"])
    assert "array" not in plan("id = ANY ($1)", [1, 2]) + plan("id = ANY ('{1,2}'::integer[])")


@pytest.mark.parametrize(
    "expression",
    [
        "generate_series(1, 9000000000000)",
        "generate_series(0, 1, 0.000000000001)",
        "array_fill(1, '{2000000000}')",
        "array_fill(repeat('x', 100000), '{1000}')",
        "array_to_string(array_fill(1, '{2000}'), repeat('x', 100000))",
        f"string_to_array(repeat(',', {ELEMENTS_MAX}), ',')",
        f"array_agg(n) FROM generate_series(0, {ELEMENTS_MAX}) n",
        "'[2147483647:2147483647]={1}'::integer[]",
    ],
)
def test_oversized_arrays_are_refused(store, expression):
    with pytest.raises(CrescandoError) as caught:
        store.sql(f"SELECT {expression}").rows()
    assert caught.value.sqlstate == "54000"


@full_only
def test_a_select_list_can_generate_a_million_rows(store):
    query = "SELECT count(*), max(n) FROM (SELECT generate_series(1, 1000000) AS n) AS series"
    assert store.sql(query).rows() == [(1_000_000, 1_000_000)]


@pytest.mark.parametrize(
    "expression", ["", "$9", "$0 $0", "$0 none/1", "$0 ::none", "$0 $0 in/2", "not/-1", "$0"]
)
def test_an_invalid_element_expression_is_a_row_error(store, expression):
    with pytest.raises(CrescandoError) as caught:
        stored_sql(store, "SELECT array_any(CAST('{1}' AS INTEGER[]), ?)", [expression]).rows()
    assert caught.value.sqlstate == "0A000"


@pytest.mark.parametrize("wanted", [[], [3], [3, 10], [None], [3, None], [99]])
def test_searches_in_many_rows_agree_with_sets(store, wanted):
    rows = [[n % 7, n % 11, *[None] * (n % 3 == 0)][: n % 4] for n in range(5_000)]
    store.sql("DROP TABLE IF EXISTS many")
    store.sql("CREATE TABLE many (a integer[])")
    store.table("many").insert([(each,) for each in rows]).result()
    known, last = set(wanted) - {None}, [None, *wanted][-1]
    for test, parameter, holds in [
        ("a @> $1", wanted, lambda a: None not in wanted and known <= set(a)),
        ("a <@ $1", wanted, lambda a: set(a) <= known),
        ("a && $1", wanted, lambda a: bool(known & set(a))),
        ("$1 <> ALL (a)", last, lambda a: not a or (last is not None and not {last, None} & set(a))),
    ]:
        found = store.sql(f"SELECT count(*) FROM many WHERE {test}", [parameter]).rows()
        assert found == [(sum(map(holds, rows)),)], test
