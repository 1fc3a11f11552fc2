"""An UPDATE that lists values for many keys runs with lookups, and has PostgreSQL's results and errors."""

import datetime as dt
import uuid
from decimal import Decimal
from random import Random

import psycopg
import pytest
from psycopg.types.json import Json, Jsonb

from crescando.sql.postgres.bulk_updates.translation import BulkUpdates
from tests.scale import scaled

N_ROWS = 30
COLUMNS = {
    "small": ("smallint", [0, -32767, 7]),
    "big": ("bigint", [1, -70_000, 2**40, 1 - 2**63]),
    "price": ("numeric(8, 2)", [Decimal("1.005"), Decimal("-2.5"), Decimal("0.10"), 3]),
    "amount": ("numeric", [Decimal("1.50"), Decimal("1e25"), 7, Decimal("-0.000001")]),
    "ratio": ("double precision", [0.1, -1e300, 2.0]),
    "flag": ("boolean", [True, False]),
    "name": ("varchar(5)", ["", "é'\"", "abcde", "abcde  ", "a\\b", "$1 --"]),
    "note": ("text", ["WHEN id = 1 THEN 2 ", "/* ", "), (", "a\nb"]),
    "day": ("date", [dt.date(1969, 12, 31), dt.date(2030, 2, 3)]),
    "at": ("timestamp with time zone", [dt.datetime(2020, 1, 2, 3, 4, 5, 60, dt.UTC)]),
    "local": ("timestamp", [dt.datetime(1960, 1, 2, 3, 4, 5)]),
    "clock": ("time", [dt.time(1, 2, 3), dt.time(23, 59, 59, 999_999)]),
    "span": ("interval", [dt.timedelta(3, 4), dt.timedelta(seconds=-1)]),
    "ref": ("uuid", [uuid.UUID(int=171), uuid.UUID(int=2**127)]),
    "doc": ("jsonb", [Jsonb({"b": 1, "a": ['"', None]}), Jsonb("x")]),
    "raw": ("json", [Json({"b": 1, "a": 2})]),
    "data": ("bytea", [b"", b"\0\xff'"]),
}
KEYS = {"id": int, "code": "k{}".format, "token": lambda n: uuid.UUID(f"{n:032}"), "shelf": int}
TABLE = f"""
DROP TABLE IF EXISTS items;
CREATE TABLE items (
    id int PRIMARY KEY, code varchar(9) UNIQUE, token uuid, shelf smallint, padded char(3),
    n int NOT NULL DEFAULT 1 CHECK (n < 1000),
    {", ".join(f"{name} {kind}" for name, (kind, _) in COLUMNS.items())}
);
INSERT INTO items (id, code, token, shelf, padded, big, name)
SELECT i, 'k' || i, lpad(i::text, 32, '0')::uuid, nullif(i % 12, 0), i % 9, i, 'old'
FROM generate_series(1, {N_ROWS}) i
"""


@pytest.fixture(scope="module")
def connections(source_server, server):
    with (
        source_server.database() as database,
        database.connect() as theirs,
        psycopg.connect(server.conninfo, autocommit=True) as ours,
    ):
        for each in (ours, theirs):
            each.execute("SET TimeZone = 'Europe/Berlin'")
        yield ours, theirs
        ours.execute("DROP TABLE IF EXISTS items")


@pytest.fixture
def both(connections):
    for each in connections:
        each.execute(TABLE)
    return connections


@pytest.fixture
def rewritten(monkeypatch):
    """Collect the statements that were translated with lookups."""
    statements, translate = [], BulkUpdates.translate

    def recording(self, text, *arguments):
        if translated := translate(self, text, *arguments):
            statements.append(text)
        return translated

    monkeypatch.setattr(BulkUpdates, "translate", recording)
    return statements


def rows_of(result):
    return [[result.get_value(row, x) for x in range(result.nfields)] for row in range(result.ntuples)]


def outcome(connection, statement, parameters, has_literals):
    cursor = psycopg.ClientCursor(connection) if has_literals else connection.cursor()
    try:
        cursor.execute(statement, parameters)
    except psycopg.Error as error:
        result = error.sqlstate
    else:
        result = cursor.statusmessage, sorted(rows_of(cursor.pgresult), key=repr)
    return result, rows_of(connection.execute("SELECT * FROM items ORDER BY id").pgresult)


def assert_same(both, statement, parameters=None, *, has_literals=False):
    ours, theirs = (outcome(each, statement, parameters, has_literals) for each in both)
    assert ours == theirs, (statement, parameters, has_literals)
    return theirs[0]


def random_values(rng, column, n):
    return [None if rng.random() < 0.15 else rng.choice(COLUMNS[column][1]) for _ in range(n)]


def with_cases(rng, key, keys, columns):
    """Return what Django's bulk_update sends. Some keys are listed twice, or only in one place."""
    assignments, parameters = [], []
    for column in columns:
        listed = keys if rng.random() < 0.7 else rng.choices(keys, k=len(keys))
        branches = " ".join([f'WHEN ("items"."{key}" = %s) THEN %s'] * len(listed))
        assignments.append(f'"{column}" = (CASE {branches} ELSE NULL END)::{COLUMNS[column][0]}')
        pairs = zip(listed, random_values(rng, column, len(listed)), strict=True)
        parameters += [each for pair in pairs for each in pair]
    where = f'"items"."{key}" IN ({", ".join(["%s"] * len(keys))})'
    return f'UPDATE "items" SET {", ".join(assignments)} WHERE {where}', parameters + keys


def with_values(rng, key, keys, columns):
    row = ", ".join(["%s", *(f"%s::{COLUMNS[each][0].partition('(')[0]}" for each in columns)])
    assignments = ", ".join(f"{each} = d.{each}" for each in columns)
    source = f"(VALUES {', '.join([f'({row})'] * len(keys))}) AS d (k, {', '.join(columns)})"
    rows = zip(keys, *(random_values(rng, each, len(keys)) for each in columns), strict=True)
    statement = f"UPDATE items SET {assignments} FROM {source} WHERE items.{key} = d.k RETURNING items.id"
    return statement, [each for row in rows for each in row]


@pytest.mark.parametrize("has_literals", [False, True])
@pytest.mark.parametrize("build", [with_cases, with_values])
def test_values_of_each_type_are_found_by_keys_of_each_type(both, rewritten, build, has_literals):
    rng, slow = Random(1), []
    for column in list(COLUMNS) * scaled(1, 10):
        key = rng.choice(list(KEYS))
        keys = list(map(KEYS[key], rng.sample(range(N_ROWS + 5), rng.randint(8, 20))))
        columns = list(dict.fromkeys([column, rng.choice(list(COLUMNS))]))
        rewritten.clear()
        result = assert_same(both, *build(rng, key, keys, columns), has_literals=has_literals)
        if not (rewritten or isinstance(result, str)):
            slow.append((key, columns))
    assert not slow


def listed(template, separator=", ", first=1):
    return separator.join(template.format(n) for n in range(first, first + 9))


def case(template, first=1):
    return f"CASE {listed(template, ' ', first)}"


PAIRS = f"(VALUES {listed('({0}, {0}0)')})"
IDS = f"id IN ({listed('{}')})"
NUMBERED = case("WHEN id = {0} THEN {0}0")

REWRITTEN = [
    f"UPDATE items SET big = {NUMBERED} END",
    f"UPDATE items SET big = {NUMBERED} ELSE big END, n = n + 1 WHERE id NOT IN ({listed('{}', first=5)})",
    f"update items i set big = 1 + CASE i.id {listed('when {0} then -{0}', ' ')} else 0 end where {IDS}",
    f"UPDATE items SET n = {NUMBERED} END",
    f"UPDATE items SET n = {NUMBERED} END * 20 WHERE {IDS}",
    f"UPDATE items SET small = {case('WHEN id = {0} THEN {0}0000')} END WHERE {IDS}",
    f"UPDATE items SET small = {case('WHEN id = {0} THEN {0}0000', 40)} END",
    f"UPDATE items SET big = {case('WHEN id = {0} THEN {0}.5')} END WHERE {IDS} RETURNING id, big + 1",
    f"UPDATE items SET id = {case('WHEN id = {0} THEN 10{0}')} END WHERE {IDS}",
    f"UPDATE items SET id = {case('WHEN id = {0} THEN 2{0}')} END WHERE {IDS}",
    f"""UPDATE items SET code = {case("WHEN id = {0} THEN 'k2{0}'")} END WHERE {IDS}""",
    f"""UPDATE items SET name = {case("WHEN id = '{0}' THEN 'long {0}'")} END WHERE {IDS}""",
    f"""UPDATE items SET name = ({case("WHEN id = {0} THEN '{0} long'")} END)::varchar(3)""",
    f"""UPDATE items SET padded = {case("WHEN id = {0} THEN '{0}  '")} END""",
    f"""UPDATE items SET day = {case("WHEN id = {0} THEN '2020-01-0{0}'")} ELSE day END""",
    f"""UPDATE items SET at = {case("WHEN id = {0} THEN '2020-0{0}-01 12:00'::timestamptz")} END""",
    f"""UPDATE items SET at = ({case("WHEN id = {0} THEN '2020-0{0}-01 12:00'")} END)::timestamptz""",
    f"""UPDATE items SET doc = ({case("WHEN id = {0} THEN '[ {0} ]'")} END)::jsonb""",
    f"""UPDATE items SET ref = ({case("WHEN id = {0} THEN '" + "A" * 31 + "{0}'")} END)::uuid""",
    f"/* IN (1, 2) */ UPDATE items SET note = '{NUMBERED} END', big = {NUMBERED} END -- $1",
    f"UPDATE items SET big = big + v FROM {PAIRS} d (k, v) WHERE k = id AND n > 0",
    f"UPDATE items SET big = column1 + column2 FROM {PAIRS} d WHERE shelf = d.column1",
    f"UPDATE items SET n = 2 FROM {PAIRS} d (k, v) WHERE id = k AND v > 30 AND big <> v",
    f"""UPDATE items SET day = v FROM (VALUES (0, NULL::date), {listed("({0}, '2020-01-0{0}')")}) d (k, v)
        WHERE id = k""",
]
AS_WRITTEN = [
    f"UPDATE items SET big = {case('WHEN big > {0} THEN {0}')} END",
    f"UPDATE items SET big = {case('WHEN id = {0}.0 THEN {0}')} END",
    f"UPDATE items SET big = {NUMBERED} WHEN shelf = 10 THEN 0 END",
    f"""UPDATE items SET big = {case("WHEN padded = '{0} ' THEN {0}")} END""",
    f"UPDATE items SET big = {case('WHEN code = {0} THEN {0}')} END",
    f"UPDATE items SET big = {case('WHEN (id = {0} THEN {0}')} END",
    f"UPDATE items SET big = {case('WHEN missing = {0} THEN {0}')} END",
    f"UPDATE items SET big = {case('WHEN id = {0} THEN {0}0000::smallint', 40)} END",
    f"UPDATE items SET big = {case('WHEN id = {0} THEN {0}.5::numeric::int')} END",
    f"UPDATE items SET big = {case('WHEN id = {0} THEN -32768::smallint')} END",
    f"""UPDATE items SET day = {case("WHEN id = {0} THEN '2020-02-{0}'::date", 25)} END""",
    f"""UPDATE items SET day = {case("WHEN id = {0} THEN '2020-02-1{0}'")} END""",
    f"UPDATE items SET big = {NUMBERED} END WHERE id IN (SELECT shelf FROM items)",
    f"UPDATE items SET big = {NUMBERED} END, n = DEFAULT",
    f"UPDATE items SET n = 3 WHERE {NUMBERED} END > 20",
    f"UPDATE items SET n = 4 RETURNING {NUMBERED} END",
    f"UPDATE items SET big = d.v FROM {PAIRS} d (id, v) WHERE id = d.id",
    f"UPDATE items SET big = v FROM {PAIRS} d (k, v) WHERE id = k RETURNING *",
    f"UPDATE items SET big = v FROM {PAIRS} d (k, v) WHERE id = k RETURNING v",
    f"UPDATE items SET big = v FROM {PAIRS} d (k, v) WHERE id = k + 1",
    f"UPDATE items SET big = v FROM {PAIRS} d (k, v), items o WHERE items.id = k AND o.id = v",
    f"UPDATE items SET big = v FROM (VALUES {listed('(1, {})')}) d (k, v) WHERE id = k AND v = 5",
    f"UPDATE items SET big = v FROM (VALUES {listed('({0}, {0})')}, (1)) d (k, v) WHERE id = k",
    f"UPDATE items SET big = v FROM (VALUES {listed('({0}, {0})')}, (20, true)) d (k, v) WHERE id = k",
]


@pytest.mark.parametrize("statement", REWRITTEN, ids=range(len(REWRITTEN)))
def test_other_forms_are_rewritten(both, rewritten, statement):
    assert_same(both, statement)
    assert rewritten


def test_a_statement_that_lookups_cannot_express_runs_as_it_is_written(both, rewritten):
    for statement in AS_WRITTEN:
        assert_same(both, statement)
        assert not rewritten


def test_further_parameters_keep_their_places(both, rewritten):
    branches = listed("WHEN id = %(k{0})s THEN %(v{0})s::smallint", " ")
    statement = f"""UPDATE items SET note = %(note)s, small = CASE {branches} END
        WHERE id IN ({listed("%(k{})s")}) AND code <> %(note)s AND shelf = ANY (%(shelves)s)"""
    values = {f"{x}{n}": n for x in "kv" for n in range(1, 10)} | {"note": "k2", "shelves": [1, 2, 3, 4]}
    assert assert_same(both, statement, values | {"v3": "77", "v4": None}) == ("UPDATE 3", [])
    assert assert_same(both, statement, values | {"v9": 70_000}) == "22003"
    assert len(rewritten) == 2


def test_a_transaction_sees_its_bulk_updates_and_can_undo_them(both, rewritten):
    rng = Random(2)
    for ending in ("ROLLBACK", "COMMIT"):
        assert_same(both, "BEGIN")
        assert_same(both, "UPDATE items SET code = 'k33', shelf = 3 WHERE id = 4")
        for key, build in zip(KEYS, [with_cases, with_values] * 2, strict=True):
            keys = list(map(KEYS[key], range(3, 35, 2)))
            assert_same(both, *build(rng, key, keys, ["big", "amount", "ref", "at", "doc"]))
        assert_same(both, ending)
    assert len(rewritten) == 2 * len(KEYS)


def test_a_prepared_statement_follows_a_change_of_its_table(both, rewritten):
    statement = f"UPDATE items SET big = {case('WHEN id = %s THEN %s')} END"
    for change in ("DROP note", "ALTER big TYPE numeric(6, 1)", "ALTER id TYPE numeric", "DROP big"):
        for each in both:
            each.execute(statement, list(range(18)), prepare=True)
            each.execute(f"ALTER TABLE items {change}")
        assert_same(both, statement, list(range(3, 21)))
    assert rewritten


def test_statements_of_any_length_share_one_entry_of_the_statistics(both):
    ours, rng = both[0], Random(3)
    for n in (8, 13, 21):
        statement, parameters = with_cases(rng, "id", list(range(n)), ["flag"])
        psycopg.ClientCursor(ours).execute(f"{statement} AND n <> 12345", parameters)
    query = """SELECT calls FROM pg_stat_statements WHERE query LIKE 'UPDATE "items" SET "flag"%AND n <>%'"""
    assert ours.execute(query).fetchall() == [(3,)]


EXPRESSIONS = {
    "price": ["coalesce(d.price, 0) * 1.5 + n", "round(d.price / 3, 1)", "greatest(d.price, items.big)"],
    "amount": ["d.amount * items.big", "nullif(d.amount, 7) - 0.25", "d.amount::float8"],
    "ratio": ["d.ratio / 2 + n", "least(d.ratio, 1)"],
    "big": ["d.big / 7 % 5", "CASE WHEN d.big > items.big THEN d.big ELSE 0 END", "length(d.big::text)"],
    "flag": ["NOT d.flag OR n = 2", "d.flag IS NULL"],
    "note": ["upper(d.note) || code", "concat(d.note, id)", "(d.note LIKE 'W%%')::text", "d.note::char(3)"],
    "day": ["d.day + id", "date_trunc('month', d.day)"],
    "at": ["d.at + interval '1 month'", "least(d.at, '2019-05-06')", "d.at::date"],
    "span": ["d.span * 2", "-d.span"],
    "ref": ["coalesce(d.ref, token)"],
    "doc": ["d.doc || '[1]'", "d.doc -> 'a'", "jsonb_build_object('x', d.doc)"],
}


def test_a_listed_value_can_be_an_operand(both):
    rng = Random(4)
    for column, expressions in EXPRESSIONS.items():
        for expression in expressions:
            statement, parameters = with_values(rng, "id", list(range(2, 14)), [column])
            assert_same(both, statement.replace(f"= d.{column} FROM", f"= {expression} FROM"), parameters)


def test_constraints_and_generated_columns_apply(both, rewritten):
    for each in both:
        each.execute("""
            CREATE TABLE notes (item int REFERENCES items ON UPDATE CASCADE, body text,
                size int GENERATED ALWAYS AS (length(body)) STORED CHECK (size < 5));
            CREATE UNIQUE INDEX ON notes (lower(body));
            INSERT INTO notes SELECT i, i FROM generate_series(1, 12) i""")
    statements = [
        f"""UPDATE notes SET body = {case("WHEN item = {0} THEN 'b{0}'")} ELSE body END""",
        f"""UPDATE notes SET body = {case("WHEN item = {0} THEN 'B'")} ELSE body END""",
        f"""UPDATE notes SET body = {case("WHEN item = {0} THEN 'long {0}'")} END""",
        f"UPDATE notes SET item = v FROM {PAIRS} d (k, v) WHERE item = k",
        f"UPDATE notes SET item = v / 5 FROM {PAIRS} d (k, v) WHERE item = k",
        f"UPDATE items SET id = v + 100 FROM {PAIRS} d (k, v) WHERE id = k",
    ]
    try:
        for statement in statements:
            assert_same(both, statement)
            assert_same(both, "SELECT * FROM notes")
    finally:
        for each in both:
            each.execute("DROP TABLE notes")
    assert len(rewritten) == len(statements)
