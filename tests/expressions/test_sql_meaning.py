"""The expressions of the table API mean what they mean in SQL."""

import datetime as dt
import subprocess
import sys
from decimal import Decimal

import pytest
from msgspec.structs import replace

import crescando
from crescando import Check, ColumnDef, DataType, TableSchema, Unique, agg, col, expr, param
from crescando import functions as f
from crescando.errors import ConstraintError, PredicateError, TypeMismatchError, UnknownColumnError
from crescando.expressions.binder import template

UUID = "A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11"

EXPRESSIONS = r"""
x::int; p::int; 300::int8; n::tinyint; x::text; b::text; '12'::int; 'Jan 5 2024'::date; at::timestamp
n::numeric; x::decimal; x::numeric(9,2); s::varchar(2); n::real; (x * 2)::int / 2; N::TEXT; CAST(NULL AS int)
concat(s, n, b, x, NULL, 1.50, 2); s || x; s || at; s || b; j || '{"b": 1}'; a || 3
round(x); round(x, 1); round(p); round(p, 1); round(p, n); round(n); round(k, -1); round(2.5); trunc(p, 1)
floor(p); floor(n); sign(n); sqrt(p); power(n, 2); n ^ 2; exp(x); log(x); div(n, 2)
p / n; p / 2; n / 2; n / 2.0; 1 / 3.0; x / n; k * 0.1; p * 1.19; x * 0.1; 0.5
coalesce(n, 0.5); CASE WHEN b THEN 0.5 ELSE 1 END
s LIKE 'a\_c'; 'abc' LIKE 'a\_c'; s LIKE 'a\_c' ESCAPE ''; s ILIKE upper(s)
extract(year FROM d); extract(second FROM at); extract(epoch FROM at); extract(century FROM d)
date_part('year', at); date_trunc('month', d); date_trunc('day', at); date_trunc('month', d) = '2024-01-01'
d + INTERVAL '1 day'; d + INTERVAL 1 MONTH; d + 1; at - INTERVAL 1 HOUR; date_add(d, INTERVAL 1 DAY)
TIMESTAMP '2024-01-01 10:00+02'; at AT TIME ZONE 'Asia/Tokyo'; to_char(d, 'YYYY')
s ~ '^a'; regexp_replace(s, '_', '-'); substring(s FROM 'a.'); initcap(s); format('%s!', n)
j ->> 'a'; j::text; a[1]; 2 = ANY(a); ARRAY[n, 1]; string_to_array(s, '_')
"""


@pytest.fixture(scope="module")
def store():
    with crescando.open() as store:
        store.sql(
            "CREATE TABLE t (k bigint PRIMARY KEY, n int, x float8, p numeric(9,2), s text, d date, "
            'at timestamptz, b bool, j jsonb, u uuid, a int[], "order" int)'
        )
        store.sql(
            "INSERT INTO t VALUES (1, 7, 2.5, 19.99, 'a_c', '2024-01-31', '2024-01-31 10:11:12.5Z', TRUE, "
            f"""'{{"a": "x"}}', '{UUID}', '{{1,2}}', 3)"""
        )
        store.sql("INSERT INTO t (k) VALUES (2)")
        yield store


def assert_same(store, expression, sql, params=()):
    answer = store.table("t").select([expression], None, params, order_by="k")
    assert repr(answer.rows()) == repr(store.sql(f"SELECT {sql} FROM t ORDER BY k", params).rows())


@pytest.mark.parametrize("sql", EXPRESSIONS.strip().replace("\n", "; ").split("; "))
def test_a_string_has_the_values_and_type_that_it_has_in_sql(store, sql):
    assert_same(store, sql, sql)


@pytest.mark.parametrize(
    ("sql", "sets"),
    [
        ("round(p, ?)", [(1,), (0,)]),
        ("'abc' LIKE ?", [("a_c",), (r"a\_c",), ("a%",)]),
        ("'abc' LIKE ? || '%'", [("a_",), (r"a\_",), ("a_",)]),
        ("n / ?", [(2,), (2.0,), (Decimal(3),), (2**40,), (None,)]),
        ("?::int", [(2.5,), (Decimal("2.5"),), ("12",), ("13",)]),
        ("?::bigint", [(1,), (2**40,)]),
        ("u = CAST(? AS uuid)", [(UUID,), (UUID.replace("A", "B"),)]),
        ("concat(s, ?, ?)", [(1, "x"), (2, "y"), (None, True)]),
        ("j ->> :key", [{"key": "a"}, {"key": "b"}]),
        ("j @> ?", [('{"a":"x"}',), ('{"a":"y"}',)]),
        ("k IN ? AND s ~ 'a'", [([1, 3],), ([3],)]),
        ("n IN ? OR s ~ 'b'", [([],), ([7],), ([None],), (["7"],), ([8],)]),
        ("s = ANY(?)", [(["a_c"],), (["b", None],), ([],)]),
        ("concat(s, cardinality(?::text[]))", [(["a"],), ([],), (["a", "b"],)]),
        ("u = ANY(?)", [([UUID],), ([],)]),
        ("d NOT IN ? AND s ~ 'a'", [(["2024-01-31"],), (["2024-01-30"],)]),
        ("to_char(?::date, ?)", [("2024-01-02", "YYYY"), ("2025-03-02", "MM")]),
    ],
)
def test_parameters_are_typed_as_in_sql(store, sql, sets):
    for params in sets:
        assert_same(store, sql, sql, params)


@pytest.mark.parametrize(
    ("built", "sql"),
    [
        (col("x").cast("int32"), "x::int"),
        (col("p").cast(DataType.INT8), "p::tinyint"),
        (col("b").cast("int64"), "b::bigint"),
        (col("b").cast("int8"), "b::tinyint"),
        (col("x").cast("string"), "x::text"),
        (col("x").cast("decimal(9,2)"), "x::numeric(9,2)"),
        (f.concat(col("s"), "!", col("n")), "concat(s, '!', n)"),
        (col("s").concat("!"), "s || '!'"),
        (f.round(col("x")), "round(x)"),
        (round(col("p"), 1), "round(p, 1)"),
        (col("n").floor(), "floor(n)"),
        (f.sqrt(col("p")), "sqrt(p)"),
        (f.ln(col("p")), "ln(p)"),
        (f.div(col("p"), 3), "p / 3"),
        (f.like("abc", r"a\_c"), r"'abc' LIKE 'a\_c'"),
        (col("s").like(r"a\_c", ""), r"s LIKE 'a\_c' ESCAPE ''"),
        (col("at").extract("second"), "extract(second FROM at)"),
        (col("d").trunc("month"), "date_trunc('month', d)"),
        (expr("j ->> ?", ("a",)).upper(), "upper(j ->> 'a')"),
        ("order ^ 2 AS square", '"order" ^ 2'),
    ],
    ids=str,
)
def test_a_builder_agrees_with_sql(store, built, sql):
    assert_same(store, built, sql)


def test_python_operators_and_aggregates_keep_their_types(store):
    table = store.table("t")
    assert repr(table.select([col("n") / 2, col("n") // 2], "k = 1").rows()) == "[(3.5, 3)]"
    assert repr(table.aggregate(mean=agg.avg("n"), total=agg.sum("k")).rows()) == "[(7.0, 3)]"


@pytest.mark.parametrize("limit", [None, 1])
def test_null_sorts_highest(store, limit):
    table = store.table("t")
    for order_by, keys in [
        ("n", [1, 2]),
        ("n DESC", [2, 1]),
        (col("n").asc(), [1, 2]),
        (col("n").desc(), [2, 1]),
    ]:
        assert table.select("k", order_by=order_by, limit=limit).column("k") == keys[:limit]
        assert table.aggregate(group_by="k, n", order_by=order_by, limit=limit).column("k") == keys[:limit]


@pytest.mark.parametrize("group_by", ["1", "n, 2", ["(1)"]])
def test_a_position_in_group_by_is_refused(store, group_by):
    with pytest.raises(PredicateError, match="no output positions"):
        store.table("t").aggregate(group_by=group_by, rows=agg.count())


@pytest.mark.parametrize(
    ("sql", "error"),
    [
        ("nothing(s)", PredicateError),
        ("n ~ 1", PredicateError),
        ("s ~ (SELECT 'a')", PredicateError),
        ("initcap(max(s))", PredicateError),
        ("j ->> missing", UnknownColumnError),
        ("round(s)", TypeMismatchError),
        ("'x'::int", TypeMismatchError),
    ],
)
def test_errors_have_the_classes_of_the_table_api(store, sql, error):
    with pytest.raises(error):
        store.table("t").select([sql])


@pytest.mark.parametrize(
    "sql", ["statement_timestamp()", "clock_timestamp()", "localtimestamp", "localtime", "localtimestamp(6)"]
)
def test_a_clock_is_read_at_each_execution(store, sql):
    first, second = (store.table("t").select([sql], "k = 1").rows()[0][0] for _ in range(2))
    expected = store.sql(f"SELECT {sql}").rows()[0][0]
    assert first != second
    assert (type(first), first.tzinfo) == (type(expected), expected.tzinfo)


def test_a_column_can_have_the_name_of_a_session_function(store):
    like = {"User": ["a"], "localtime": [1]}
    table = store.create_table(
        "logins", like=like, partition_key="localtime", constraints=[Check("user ~ '^a'")]
    )
    table.insert(like).result()
    assert table.select("localtime", "user ~ 'a'").rows() == [(1,)]
    with pytest.raises(ConstraintError):
        table.insert({"User": "b", "localtime": 1}).result()


def test_frames_have_the_types_that_they_have_in_sql(store):
    table = store.table("t")
    outputs = "extract(year FROM d) AS y, extract(second FROM at) AS c, round(p / 3, 1) AS q, p * 2 AS e"
    expected = store.sql(f"SELECT {outputs} FROM t WHERE k = 1").to_pandas()
    assert list(map(str, expected.dtypes)) == ["int64", "float64", "float64", "object"]
    assert table.select(outputs, "k = 1", order_by="s").to_pandas().dtypes.equals(expected.dtypes)
    groups = table.aggregate("k = 1", group_by=[col("d").extract("month")], q=agg.sum("p / 3"), n=agg.count())
    assert list(map(str, groups.to_pandas().dtypes)) == ["int64", "float64", "int64"]
    assert table.aggregate(mean=agg.avg("k * 0.5")).to_pandas()["mean"].dtype == "float64"


def test_set_converts_as_in_sql(store):
    store.sql("CREATE TABLE prices AS SELECT k, n, p, d, j FROM t")
    changes = """p = p * 1.19, n = n / 2.0, d = d + INTERVAL 1 DAY, j = j || '{"b": 1}'"""
    returned = store.table("prices").update("k = 1", changes, returning="p, n, d, j").result().returned
    assert returned.rows() == [(Decimal("23.79"), 4, dt.date(2024, 2, 1), '{"a": "x", "b": 1}')]


def test_a_random_value_is_noticed_within_any_string(store):
    with pytest.raises(PredicateError, match="random value"):
        store.begin_load("t", job="j", replace_where="s ~ 'a' AND random() < 0.5")


def test_calls_that_differ_only_in_constants_share_a_plan(store, monkeypatch):
    table = store.table("t")

    def run(n):
        table.count(f"round(p * {n}.5, 1) > {n} AND concat(s, 'x{n}') <> '' AND p / {n} > 0")
        table.count((col("x") + n).cast("int32") > n)
        table.count(col("s").like(param(0)), (f"{n}%",))
        table.count("j ->> ? = 'x'", (str(n),))

    run(1)
    monkeypatch.setattr(template, "bind_template", lambda *_: pytest.fail("a statement was bound again"))
    run(2)


def test_simple_predicates_do_not_import_the_binder_of_sql():
    program = """if True:
        import sys, crescando
        with crescando.open() as store:
            table = store.create_table("t", like={"k": [1], "s": ["a"]}, primary_key="k")
            table.select("k / 2, s || 'x'", "lower(s) LIKE ? AND k + 1 > 2", ("a%",), order_by="s")
        assert "crescando.sql.postgres.expressions" not in sys.modules
    """
    subprocess.run([sys.executable, "-c", program], check=True)


COLUMNS = (
    ColumnDef("k", DataType.INT64, nullable=False),
    ColumnDef("X", DataType.FLOAT64, default="round(2.5::float8)"),
    ColumnDef("whole", DataType.INT64, generated="CAST(x AS int)"),
)


def test_new_definitions_mean_what_they_mean_in_sql(store):
    table = store.create_table(TableSchema("new", COLUMNS, "k"), constraints=[Check("x::int <> 5")])
    table.add_constraint(Check("k::text !~ '^9'"))
    table.insert({"k": 1}).result()
    table.insert({"k": 2, "X": 2.7}).result()
    assert table.select(order_by="k").rows() == [(1, 2.0, 2), (2, 2.7, 3)]
    for row in ({"k": 3, "X": 4.9}, {"k": 90, "X": 0.0}):
        with pytest.raises(ConstraintError):
            table.insert(row).result()
    copy = store.create_table(
        TableSchema("copy", table.schema.columns, "k"), constraints=table.schema.constraints
    )
    with pytest.raises(ConstraintError):
        copy.insert({"k": 3, "X": 4.9}).result()


def test_a_new_default_is_converted_as_in_sql(store):
    columns = (
        ColumnDef("k", DataType.INT64),
        ColumnDef("n", DataType.INT8, default="2.6"),
        ColumnDef("at", DataType.TIMESTAMP_NTZ, default="LOCALTIMESTAMP"),
    )
    table = store.create_table(TableSchema("defaults", columns, "k"))
    table.insert({"k": 1}).result()
    assert table.select("n, at <= localtimestamp").rows() == [(3, True)]


def test_a_new_unique_index_means_what_it_means_in_sql(store):
    unique = Unique((), elements=("x::int DESC",), where="x::int > 2")
    table = store.create_table("rounded", like={"k": [1], "x": [0.5]}, primary_key="k", constraints=[unique])
    table.insert({"k": [1, 2, 3, 4], "x": [2.1, 2.2, 2.6, 3.6]}).result()
    with pytest.raises(ConstraintError):
        table.insert({"k": 5, "x": 3.1}).result()


def test_stored_constraints_keep_their_meaning_when_they_are_added_again(store):
    constraints = (Check('CAST("X" AS int) <> 5'), Unique((), elements=('CAST("X" AS int)',)))
    source = store.create_table(TableSchema("source", COLUMNS, "k", constraints=constraints).with_ids(1))
    stored = source.schema
    for each in stored.constraints:
        source.drop_constraint(each.name)
        source.add_constraint(each)
    for table in (
        source,
        store.create_table(TableSchema("within", stored.columns, "k", constraints=stored.constraints)),
        store.create_table(TableSchema("added", stored.columns, "k"), constraints=stored.constraints),
    ):
        table.insert({"k": [1, 2, 3], "X": [4.9, 6.9, 7.1]}).result()
        assert table.count() == 3


def test_definitions_from_a_catalog_keep_their_meaning(store):
    stored = TableSchema("old", COLUMNS, "k", constraints=(Check('CAST("X" AS int) <> 5'),)).with_ids(1)
    table = store.create_table(replace(stored, name="restored"))
    table.insert({"k": 1}).result()
    table.insert({"k": 2, "X": 4.9}).result()
    assert table.select(order_by="k").rows() == [(1, 3.0, 3), (2, 4.9, 4)]
