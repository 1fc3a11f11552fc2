"""SQL expressions and clauses, end to end on an embedded store."""

import datetime as dt
import random
import uuid
from decimal import Decimal

import numpy as np
import pytest

import crescando
from crescando import agg, col, lit
from crescando.errors import PredicateError, StatementError, TypeMismatchError, UnknownColumnError
from crescando.expressions.binder import bind, fast_bind, template
from crescando.sql.constant import AssumedUtc

LOCAL = [dt.datetime.fromisoformat(each) for each in ("2024-01-31 10:00", "2024-06-02")]
INSTANTS = [each.replace(tzinfo=dt.UTC) for each in LOCAL]
KEY = uuid.UUID(int=7)
ROWS = {
    "id": [1, 2, 3],
    "n": [3, 1, None],
    "price": [Decimal("0.30"), Decimal("9.99"), None],
    "name": [" Ann ", "bob_5%", None],
    "ok": [True, False, None],
    "at": [*INSTANTS, None],
    "local": [*LOCAL, None],
    "day": [*(each.date() for each in LOCAL), None],
    "raw": [KEY.bytes, b"", None],
    "key": [str(KEY), "", None],
    "big": [2**53 + 1, 2 * 10**18, None],
}


@pytest.fixture(scope="module")
def store():
    with crescando.open() as opened:
        yield opened


def create(store, name, rows):
    table = store.create_table(name, like=rows, primary_key="id")
    table.insert(rows).result()
    return table


@pytest.fixture(scope="module")
def table(store):
    return create(store, "shared", ROWS)


@pytest.fixture
def load(store):
    yield lambda rows: create(store, "t", rows)
    store.drop_table("t")


@pytest.mark.parametrize(
    ("where", "params", "ids"),
    [
        ("price = 0.1 + 0.2", (), [1]),
        ("price = 0.9 / 3", (), [1]),
        ("price = 3e-1", (), [1]),
        ("price = n * 0.1", (), [1]),
        ("price = abs(-0.3)", (), [1]),
        ("price = CASE WHEN ok THEN 0.3 ELSE 9.99 END", (), [1, 2]),
        ("n * 0.1 = 0.3", (), [1]),
        ("n + 0.14 = 1.14 AND 0.9 - n = -0.1", (), [2]),
        ("big * 0.7 > 1e18", (), [2]),
        ("big = 9007199254740993.0", (), [1]),
        ("big IN (9007199254740993.0)", (), [1]),
        ("big = ?", (Decimal("2e18"),), [2]),
        ("big > ?", (Decimal("1999999999999999999.5"),), [2]),
        ("price = ?", (9.99,), [2]),
        ("price <> ?", (np.float64(9.99),), [1]),
        ("? <= price", (9.99,), [2]),
        ("price > ?", (0.3,), [2]),
        ("price < ?", (1e300,), [1, 2]),
        ("price < ?", (float("inf"),), [1, 2]),
        ("price > ?", (1e-300,), [1, 2]),
        ("price IN ?", ([0.3, 9.991],), [1]),
        ("price = ? + ?", (0.1, 0.2), [1]),
        ("price * ? = ?", (3.0, 0.9), [1]),
        ("price * ? > 3", (1 / 3,), [2]),
        ("coalesce(price, ?) = ?", (0.3, Decimal("0.3")), [1, 3]),
        ("nullif(price, ?) IS NULL", (0.3,), [1, 3]),
        ("0.1 = ?", (Decimal("0.1"),), [1, 2, 3]),
        ("ok = 1", (), [1]),
        ("ok IN (0)", (), [2]),
        ("ok <> ?", (0,), [1]),
        ("NAME NOT ILIKE 'B%'", (), [1]),
        ("name ILIKE '%B!_5!%' ESCAPE '!'", (), [2]),
        ("name NOT LIKE ? ESCAPE ?", ("%#%", "#"), [1]),
        ("name LIKE '%' || ? || '%'", ("nn",), [1]),
        ("n IS DISTINCT FROM 3", (), [2, 3]),
        ("n IS NOT DISTINCT FROM ?", (None,), [3]),
        ("n IS DISTINCT FROM NULL AND id > 1", (), [2]),
        ("trim(BOTH FROM name) = 'Ann'", (), [1]),
        ("trim(LEADING ? FROM name || ?) = '_5%b'", ("bo", "b"), [2]),
        ("position('_' IN name) = 4 AND substring(name FROM 2 FOR 2) = 'ob'", (), [2]),
        ("left(name, 1) = 'b' AND ceiling(price) = 10 AND greatest(n, 2) = 2", (), [2]),
        ("CAST(n AS double precision) / 2 = 1.5", (), [1]),
        ("at > '2024-03-01' AND local > '2024-03-01'", (), [2]),
        ("at = '2024-01-31 10:00' AND local = TIMESTAMP '2024-01-31 10:00'", (), [1]),
        ("at IN (DATE '2024-06-02')", (), [2]),
        ("day IN ?", (INSTANTS,), [2]),
        ("at = day AND local = at", (), [2]),
        ("local = ?", (LOCAL[0],), [1]),
        ("local = :t AND at = :t", {"t": np.datetime64("2024-06-02", "ns")}, [2]),
        ("day + INTERVAL 1 MONTH = '2024-02-29'", (), [1]),
        ("day + INTERVAL '1 month 1 year 1 month' = '2025-03-31'", (), [1]),
        ("INTERVAL '10' HOUR + day = at", (), [1]),
        ("at - INTERVAL '1 day 1.5 hours' = '2024-01-30 08:30'", (), [1]),
        ("local + INTERVAL ? DAYS = '2024-06-04'", (2,), [2]),
        ("day + n * INTERVAL -1 WEEK = '2024-01-10'", (), [1]),
        ("date_sub(at, INTERVAL (n + 1) DAY) = '2024-05-31'", (), [2]),
        ("at - day > INTERVAL 9 HOUR", (), [1]),
        ("datediff(at, '2024-06-01') = 1 AND quarter(at) = 2", (), [2]),
        ("day < now() AND at < current_date AND local < now() - INTERVAL 1 DAY", (), [1, 2]),
        ("now() = CURRENT_TIMESTAMP AND '2024-01-01' < now()", (), [1, 2, 3]),
        (col("at") - dt.timedelta(hours=10) == col("day"), (), [1]),
        ("raw = :u AND key = :u AND raw IN (:u)", {"u": KEY}, [1]),
    ],
)
def test_predicate(table, where, params, ids):
    answers = [table.select("id", where, params) for _ in range(2)]
    answers += [each.result() for each in table.prepare_select("id", where).many([params] * 2)]
    assert [sorted(answer.column("id")) for answer in answers] == [ids] * 4


@pytest.mark.parametrize(
    ("where", "params", "message"),
    [
        ("ok = 2", (), "bool"),
        ("local = ?", (INSTANTS[0],), "without a zone"),
        ("local = '2024-01-01T00:00Z'", (), "has a zone"),
        ("n + INTERVAL 1 DAY > 0", (), "int64 and interval"),
        ("at + INTERVAL 0.5 MONTH > at", (), "integer"),
        ("at - at > 0", (), "INTERVAL"),
        ("n = ?", (np.timedelta64(3, "ns"),), "finer than a microsecond"),
        ("at = ?", (np.datetime64(2**60, "s"),), "out of range"),
        ("day = ?", (np.datetime64(2**40, "D"),), "out of range"),
        ("n = ?", (np.clongdouble(1),), "complex"),
        ("n = ?", 3, "sequence"),
        ('"N" = 3', (), "no column"),
    ],
)
def test_invalid_predicate(table, where, params, message):
    with pytest.raises(StatementError, match=message):
        table.count(where, params)


@pytest.mark.parametrize(
    ("value", "params", "stored"),
    [
        ("?", (1.1,), "1.10"),
        ("price + ?", (0.01,), "10.00"),
        ("id * 0.1", (), "0.10"),
        ("round(price * ?, ?)", (1.1, 2), "10.99"),
        ("round(price / 7, 1)", (), "1.40"),
        ("CASE WHEN id = 1 THEN round(price * 0.5, 2) ELSE 0 END", (), "5.00"),
        ("CAST(9876543210987654.32 AS decimal(18,2))", (), "9876543210987654.32"),
        ("CAST(1.00499999999999999999999 AS decimal(9,2))", (), "1.00"),
        ("CAST(1.005 AS decimal(9,2))", (), "1.01"),
    ],
)
def test_decimal_assignment(load, value, params, stored):
    table = load({"id": [1], "price": [Decimal("9.99")]})
    table.prepare_update(None, f"PRICE = {value}")(params).result()
    assert table.select("price").rows() == [(Decimal(stored),)]


def test_assignment_rounds_an_expression_but_no_constant(load):
    table = load({"id": [1], "price": [Decimal("9.99")]})
    for value, stored in [("round(price * 1.1, 3)", "10.99"), ("price * 1.1", "12.09")]:
        table.update(None, f"price = {value}").result()
        assert table.select("price").rows() == [(Decimal(stored),)]
    with pytest.raises(TypeMismatchError, match="round"):
        table.update(None, "price = 1e-3")


@pytest.mark.parametrize(
    ("order_by", "ids"),
    [
        ("2", [2, 1, 3]),
        (2, [2, 1, 3]),
        ("2 DESC, 1", [3, 1, 2]),
        ("2 DESC NULLS LAST", [1, 2, 3]),
        (col("m").desc(), [3, 1, 2]),
        ("M nulls last", [2, 1, 3]),
        ("2 desc NULLS FIRST", [3, 1, 2]),
        ("m ASC NULLS FIRST", [3, 2, 1]),
        ("coalesce(m0, 3), id desc", [2, 3, 1]),
        (col("m").asc().nulls_last(), [2, 1, 3]),
    ],
)
def test_order_by(load, order_by, ids):
    table = load({"id": ROWS["id"], "m0": ROWS["n"]})
    columns = "id, m0 + 0 AS m, m0"
    for limit in (None, 1):
        assert table.select(columns, order_by=order_by, limit=limit).column("id") == ids[:limit]
        assert table.aggregate(group_by=columns, order_by=order_by, limit=limit).column("id") == ids[:limit]


@pytest.mark.parametrize("order_by", ["0", "2", "-1", True, "id,", "id nulls"])
def test_invalid_order_by(table, order_by):
    with pytest.raises(PredicateError):
        table.select("id", order_by=order_by)


def test_star_and_comma_lists(load):
    table = load({"id": [1], "v": [2]})
    answer = table.select("*, v + ? AS w, ',' || ? AS s", "id = ?", (5, "x", 1))
    assert answer.dicts() == [{"id": 1, "v": 2, "w": 7, "s": ",x"}]
    assert table.aggregate(n=agg.count("*")).rows() == [(1,)]
    returned = table.update(None, "v = 3", returning='V, old.*, NEW."id"').result().returned
    assert returned.dicts() == [{"v": 3, "old.id": 1, "old.v": 2, "new.id": 1}]


@pytest.mark.parametrize(
    "name", ["A b", "a,b", "1", "old.id", "*", "id desc", "it's", 'q"\\', "key id", "=x"]
)
def test_exact_column_name_is_not_parsed(load, name):
    table = load({"id": [1, 2, 3], name: [6, 4, 5]})
    quoted = '"' + name.replace('"', '""') + '"'
    for spelling in (name, quoted):
        assert table.select(spelling, order_by=spelling).dicts() == [{name: n} for n in (4, 5, 6)]
        groups = table.aggregate(group_by=spelling, order_by=f"{quoted} desc", limit=1, s=agg.sum(spelling))
        assert groups.rows() == [(6, 6)]
    assert table.delete(f"{quoted} = 4", returning=name).result().returned.dicts() == [{name: 4}]


def test_case_of_names(load):
    table = load({"id": [1], "ab": [2], "AB": [3]})
    assert table.select("ID, ab, AB", "ID = 1").dicts() == [{"id": 1, "ab": 2, "AB": 3}]
    with pytest.raises(UnknownColumnError):
        table.select("ID, ab, AB", col("ID") == 1)
    with pytest.raises(PredicateError, match="ambiguous"):
        table.count("Ab = 2")


@pytest.mark.parametrize("name", ["interval", "escape", "ilike", "distinct", "current_date", "position"])
def test_non_reserved_word_as_column(load, name):
    table = load({"id": [1], name: [2], "day": [True]})
    assert table.count(f"NOT {name} - 1 = 0 AND 2 = {name} AND day") == 1


def test_clock_is_read_per_execution(load, monkeypatch):
    table = load({"id": [1], "at": LOCAL[:1]})
    prepared = table.prepare_select("now() AS t, current_date", "id = ?")
    for moment in INSTANTS:
        for module in (bind, fast_bind, template):
            monkeypatch.setattr(module, "current_time", lambda moment=moment: AssumedUtc.of(moment))
        table.update(None, "at = now() + INTERVAL 0 DAY").result()
        assert table.select("at").rows() == [(moment.replace(tzinfo=None),)]
        for handle in [prepared((1,)), *prepared.many([(1,), (1,)])]:
            assert handle.result().rows() == [(moment, moment.date())]


@pytest.mark.parametrize(
    "text",
    ["coalesce(?, ?)", "price * ? > ?", "price = ? - ?", "? = ?", "? IN (?)", "ok IN (?, ?)", "n / ? + ?"],
)
def test_answer_does_not_depend_on_earlier_values(table, text):
    values = [1, 2, 1.0, 0.3, 1 / 3, True, None, Decimal(1), Decimal("1.00"), Decimal("0.3")]
    pairs = [(a, b) for a in values for b in values]
    random.Random(1).shuffle(pairs)

    def outcome(statement, params):
        try:
            request = statement.bind(params).request
        except StatementError as error:
            return str(error)
        return request.shape, repr(request.parameters)

    reused = table.prepare_select(text)
    for pair in pairs:
        assert outcome(reused, pair) == outcome(table.prepare_select(text), pair), pair


def test_similar_statements_do_not_share_answers(table):
    assert table.aggregate(n=agg.count(lit(False))).rows() == [(3,)]
    assert table.aggregate("false", n=agg.count()).rows() == [(0,)]
    for having, ids in [(col("s") == 0.3, [1]), ("s = 0.300000000000000001", []), ("s = 0.3", [1])]:
        assert table.aggregate(group_by="id", having=having, s=agg.sum("price")).column("id") == ids


@pytest.mark.parametrize("is_other_session", [False, True])
@pytest.mark.parametrize("call", ["prepared", "many", "select", "distinct", "new column"])
def test_recreated_table(store, load, call, is_other_session):
    load({"id": [1], "v": [1]})
    with store.session(f"{call[:3]}{is_other_session:d}") as other:
        table = (other if is_other_session else store).table("t")
        prepared = table.prepare_select(order_by="v")
        assert table.select(order_by="v").rows() == [(1, 1)]
        store.drop_table("t")
        load({"v": ["b", "a"], "z": [7, 8], "id": [1, 2]})
        answer = {
            "prepared": lambda: prepared().result(),
            "many": lambda: prepared.many([(), ()])[1].result(),
            "select": lambda: table.select(order_by="v"),
            "distinct": lambda: table.select("*", distinct=True, order_by="v"),
            "new column": lambda: table.select(where="v < 'c'", order_by="z desc"),
        }[call]()
        assert answer.dicts() == [{"v": "a", "z": 8, "id": 2}, {"v": "b", "z": 7, "id": 1}]


@pytest.mark.parametrize(
    ("where", "rows", "ids"),
    [
        ("id = ? + 1", np.array([[0]]), [1]),
        ("id = ?", np.array([2, 1]), [2, 1]),
        ("id = ?", np.zeros((0, 1)), []),
        ("at = ?", np.array(LOCAL, "M8[ns]"), [1, 2]),
        ("at = ? AND price = ?", np.array([(LOCAL[1], 9.99)], "M8[ns],f8"), [2]),
    ],
)
def test_many_with_numpy(table, where, rows, ids):
    handles = table.prepare_select("id", where).many(rows)
    assert [each.result().rows() for each in handles] == [[(n,)] for n in ids]
