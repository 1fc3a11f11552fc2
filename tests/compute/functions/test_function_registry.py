"""An entry with only the required fields works on every path."""

import math
from contextlib import ExitStack
from decimal import Decimal
from unittest.mock import patch

import pytest

import crescando
from crescando import col, functions
from crescando.client.transactions.atomic.infallible import is_total
from crescando.compute.functions import FUNCTIONS, NAMES, OVERLOADS, Function, registry
from crescando.compute.functions.registry import register, takes
from crescando.compute.statement.functions import OPERATORS, Cause
from crescando.errors import CrescandoError, TypeMismatchError
from crescando.query.execute.analytic.terms import can_fail
from crescando.schema import DataType as T
from crescando.spec import ClusterSpec
from docs.tables import reference_table
from tests.engine.workbench import apply, par
from tests.sql.paths import BOTH_PATHS

CALLS = []


def rotate(string, n):
    CALLS.append((string, n))
    return Cause.INVALID_ARGUMENT if n < 0 else string[n:] + string[:n]


ROTATE = Function("rotate", "s, n", "Rotates left.", takes(T.STRING, T.INT32, returns=T.STRING), rotate)
ENCODE = Function("utf8", "s", "Encodes.", takes(T.STRING, returns=T.BYTES), str.encode)
SIGN = Function("signed", "x", "Sign.", takes(T.FLOAT64, returns=T.FLOAT64), lambda x: math.copysign(1, x))


@pytest.fixture(autouse=True)
def registered():
    with ExitStack() as stack:
        for table in (OPERATORS, FUNCTIONS, registry.FAMILY_OF, NAMES):
            stack.enter_context(patch.dict(table))
        register("strings", ROTATE, ENCODE, SIGN)
        yield


@pytest.fixture(params=["scan", "kv"])
def store(request):
    with crescando.open(spec=ClusterSpec(engine=request.param), atomic_statements=True) as opened:
        opened.sql("CREATE TABLE t (id int PRIMARY KEY, s text, m decimal(4,2), x float8)")
        rows = [(1, "abc", Decimal("-0.25"), 0.0), (2, "wxyz", Decimal(3), -0.0), (3, None, None, None)]
        opened.table("t").insert(
            [dict(zip(("id", "s", "m", "x"), row, strict=True)) for row in rows]
        ).result()
        yield opened


@pytest.mark.parametrize("run", BOTH_PATHS)
def test_queries(store, run):
    found = run(store, "SELECT rotate(s, id), utf8(s), signed(m), signed(id) FROM t ORDER BY id")
    assert found.rows() == [("bca", b"abc", -1.0, 1.0), ("yzwx", b"wxyz", 1.0, 1.0), (None, None, None, 1.0)]
    signs = run(store, "SELECT x, signed(x) FROM t WHERE id < 3").rows()
    assert [math.copysign(1, x) for x, _ in signs] == [sign for _, sign in signs]
    assert run(store, "SELECT id FROM t WHERE rotate(s, 1 - id) = 'abc' AND id < 2").rows() == [(1,)]
    with pytest.raises(CrescandoError, match="invalid argument"):
        run(store, "SELECT rotate(s, -id) FROM t").rows()
    with pytest.raises(TypeMismatchError, match=r"rotate\(integer, text\) does not exist"):
        run(store, "SELECT rotate(id, s) FROM t")


def test_expression_strings_and_python(store):
    table = store.table("t")
    assert table.select(["id"], "rotate(s, 1) = 'xyzw'").rows() == [(2,)]
    assert table.select(["id"], functions.rotate(col("s"), 1) == "bca").rows() == [(1,)]
    assert not hasattr(functions, "missing")


def test_parameter_inference(store):
    described = store.describe("SELECT rotate($1, $2), signed($3) FROM t")
    assert described.parameters == (T.STRING, T.INT64, T.FLOAT64)
    assert [each.type for each in described.columns] == [T.STRING, T.FLOAT64]


def test_failing_update_changes_no_row(store):
    with pytest.raises(CrescandoError, match="invalid argument"):
        store.sql("UPDATE t SET s = rotate(s, 3 - 2 * id)")
    store.sql("UPDATE t SET s = rotate(s, id) WHERE id > 1")
    assert store.sql("SELECT s FROM t ORDER BY id").rows() == [("abc",), ("yzwx",), (None,)]


def test_scan_calls_once_per_distinct_value():
    with crescando.open() as store:
        rows = {"id": list(range(1000)), "s": ["ab", "cd"] * 500}
        table = store.create_table("t", like=rows, primary_key="id")
        table.insert(rows).result()
        CALLS.clear()
        assert set(table.select(["rotate(s, 1) AS r"]).rows()) == {("ba",), ("dc",)}
    assert 2 <= len(CALLS) < 50


@pytest.mark.parametrize(("op", "expected"), [("rotate", True), ("repeat", True), ("left", False)])
def test_fallibility(op, expected):
    term = apply(op, crescando.engine.ColumnRef(0, T.STRING), par(0, T.INT64))
    assert (can_fail(term), not is_total(term)) == (expected, expected)


def test_reference_table():
    assert "| `rotate(s, n)` | string | Rotates left. |" in reference_table("strings")
    assert "rotate" not in reference_table("numbers")


def test_postgresql_overloads():
    assert not {"rotate", "len"} & set(OVERLOADS)
    assert all(each in NAMES.values() for x, listed in OVERLOADS.items() if x != "_" for _, each in listed)
    assert [each[1:] for each, _ in OVERLOADS["char_length"]] == [(("bytea",), "int4"), (("text",), "int4")]


@pytest.mark.parametrize(("op", "names"), [("coalesce", ()), ("lower", ()), ("new", ("len",))])
def test_name_in_use_is_refused(op, names):
    with pytest.raises(ValueError, match="already in use"):
        register("strings", Function(op, "s", "", ENCODE.signatures, str.encode, names=names))
    assert "new" not in OPERATORS
