"""Lists of parameters share a plan whatever their lengths, and give the results of PostgreSQL."""

import datetime as dt
import random
import uuid
from decimal import Decimal

import psycopg
import pytest
from psycopg.types.json import Jsonb

import crescando
from crescando.query.runner import plan_cache
from crescando.sql.postgres import parameter_lists
from tests.scale import scaled

TABLES = """
CREATE TYPE mood AS ENUM ('sad', 'ok');
CREATE DOMAIN positive AS int CHECK (value > 0);
CREATE SEQUENCE tickets CYCLE;
CREATE TABLE listed (
    id int PRIMARY KEY, small smallint, big bigint CHECK (big <> 13), name varchar(4), code char(3), r real,
    price numeric(6, 2), at timestamptz, day date, token uuid, doc jsonb, flag bool, mood mood, tags int[],
    twice bigint GENERATED ALWAYS AS (big * 2) STORED, made text DEFAULT 'made'
);
CREATE TABLE numbered (id serial PRIMARY KEY, ticket bigint DEFAULT nextval('tickets'), name text UNIQUE);
CREATE VIEW recent AS SELECT id, big FROM listed WHERE id > 20
"""

VALUES = {
    "small": ("smallint", [1, -5, 32767, 40_000, "7"]),
    "big": ("bigint", [0, 70_000, 1 << 40, 13, Decimal("2.5"), 1.5]),
    "name": ("varchar", ["", "a", "a ", "it's", "abcd  ", "too long"]),
    "code": ("text", ["a", "a ", "abc"]),
    "r": ("integer", [1, 16_777_216, 16_777_217, 0.1]),
    "price": ("numeric", [Decimal("1.005"), Decimal(7), 3, Decimal(10**5)]),
    "at": (
        "timestamptz",
        [dt.datetime(2027, 1, day, tzinfo=dt.UTC) for day in (1, 2)] + ["2027-03-01 10:00+02"],
    ),
    "day": ("date", [dt.date(2027, 1, 1), dt.date(1999, 12, 31), "2027-02-30"]),
    "token": ("uuid", [uuid.UUID(int=1), uuid.UUID(int=2), str(uuid.UUID(int=1 << 127)).upper(), "x"]),
    "doc": ("jsonb", [Jsonb({"b": 1, "a": [2]}), Jsonb(1.0), '{"a":  1}']),
    "flag": ("bool", [True, False, "yes"]),
    "mood": ("mood", ["sad", "ok", "glad"]),
    "tags": ("int[]", [[1, 2], [None, 70_000], []]),
}
"""The cast and the values of each column. The later ones are more likely to be refused or converted."""

CONFLICTS = (
    "",
    "ON CONFLICT DO NOTHING",
    "ON CONFLICT (id) DO UPDATE SET {0} = excluded.{0}",
    "ON CONFLICT (id) DO UPDATE SET {0} = excluded.{0}, made = %s WHERE listed.id > 10",
)
TESTS = (
    "SELECT id FROM listed WHERE {} ORDER BY id",
    "SELECT id, {} FROM listed WHERE id <> %s ORDER BY id",
    "SELECT count(*) FILTER (WHERE {}) FROM listed HAVING count(*) <> %s",
    "SELECT id FROM recent WHERE id IN (SELECT id FROM listed WHERE {}) ORDER BY id",
    "SELECT id FROM listed WHERE true = {} ORDER BY id LIMIT 3 FOR UPDATE",
    "UPDATE listed SET made = made || 'x' WHERE {}",
    "DELETE FROM listed WHERE {} AND id > 30",
)


@pytest.fixture(scope="module")
def both(source_server, server):
    with (
        source_server.database() as database,
        database.connect() as theirs,
        psycopg.connect(server.conninfo, autocommit=True) as ours,
    ):
        for each in (ours, theirs):
            each.execute(TABLES)
            each.execute("SET TimeZone = 'UTC'")
        yield ours, theirs


def cells(rng, column, n):
    """Return the text of a column's parameter, and some values."""
    cast, values = VALUES[column]
    values = values[: rng.choice((2, 2, 3, len(values)))] + [None] * rng.randrange(2)
    return rng.choice(("%s", "%s", f"%s::{cast}")), rng.choices(values, k=n)


def statement(rng):
    n, kind = rng.randint(8, 30), rng.choice(("insert", "insert", "numbered", "in", "in"))
    if kind == "numbered":
        ending = rng.choice(("", "RETURNING name, id - ticket"))
        names = [f"{rng.random()}" for _ in range(n)]
        return f"INSERT INTO numbered (name) VALUES {','.join(['(%s)'] * n)} {ending}", names
    if kind == "in":
        column = rng.choice([*sorted(VALUES.keys() - {"tags"}), "id", "id", "id"])
        cell, values = ("%s", rng.sample(range(60), n)) if column == "id" else cells(rng, column, n)
        values = [7 if each == 40_000 else each for each in values]  # Only PostgreSQL casts every item.
        template, verb = rng.choice(TESTS), rng.choice(("IN", "NOT IN"))
        return template.format(f"{column} {verb} ({', '.join([cell] * n)})"), values + [5] * template.count(
            "%s"
        )
    names = rng.sample(sorted(VALUES), rng.randint(1, 4))
    texts, columns = zip(*(cells(rng, name, n) for name in names), strict=True)
    keys = rng.choices(range(60), k=n) if rng.random() < 0.1 else rng.sample(range(60), n)
    conflict, row = rng.choice(CONFLICTS).format(names[0]), f"(%s, {', '.join(texts)})"
    returning = rng.choice(("", "RETURNING id, twice", f"RETURNING id + 1, {names[0]}::text"))
    text = f"INSERT INTO listed (id, {', '.join(names)}) VALUES {', '.join([row] * n)} {conflict} {returning}"
    return text, [each for cells in zip(keys, *columns, strict=True) for each in cells] + [
        "again"
    ] * conflict.count("%s")


def outcome(connection, text, parameters, is_in_block):
    try:
        if is_in_block:
            with connection.transaction():
                return outcome(connection, text, parameters, False)
        cursor = connection.execute(text, parameters)
    except psycopg.Error as error:
        return error.sqlstate[:2] in ("21", "22", "23") or error.sqlstate  # Several rows can be invalid.
    return cursor.statusmessage, cursor.description and cursor.fetchall()


def compare(both, seed, n_statements):
    rng = random.Random(seed)
    for each in both:
        each.execute("TRUNCATE listed")
    for _ in range(n_statements):
        text, parameters = statement(rng)
        is_in_block = rng.random() < 0.2
        given, expected = (outcome(each, text, parameters, is_in_block) for each in both)
        assert given == expected, (text, parameters)
        given, expected = (x.execute("SELECT listed::text FROM listed ORDER BY id").fetchall() for x in both)
        assert given == expected, (text, parameters)


@pytest.mark.parametrize("seed", scaled([0], range(10)))
def test_random_lists_agree_with_postgres(both, seed):
    compare(both, seed, scaled(200, 400))


@pytest.mark.parametrize(
    ("text", "item", "value"),
    [
        ("INSERT INTO numbered (ticket) VALUES {} /* more */, (99) RETURNING ticket", "(%s)", 1),
        ("INSERT INTO numbered (ticket) VALUES {} -- more\n, (99) RETURNING ticket", "(%s)", 1),
        ("INSERT INTO numbered (ticket) VALUES {} LIMIT 3 RETURNING ticket", "(%s)", 1),
        ("INSERT INTO numbered (ticket) VALUES {} UNION SELECT 1 RETURNING ticket", "(%s)", 1),
        ("SELECT made FROM (SELECT 'a' AS made) x, recent WHERE made IN ({})", "%s::varchar(1)::text", "ab"),
        ("SELECT id FROM listed WHERE id IN ({})", "%s::positive", -1),
    ],
)
def test_what_follows_or_converts_a_list_still_applies(both, text, item, value):
    for each in both:
        each.execute("TRUNCATE listed; INSERT INTO listed (id) VALUES (21)")
    given, expected = (outcome(each, text.format(", ".join([item] * 8)), [value] * 8, False) for each in both)
    assert given == expected


def test_cursors_and_prepared_statements_can_have_lists(both):
    ours, keys = both[0], list(range(20, 28))
    ours.execute("TRUNCATE listed; INSERT INTO listed (id) VALUES (21)")
    with ours.transaction(), ours.cursor("named") as cursor:
        assert cursor.execute(f"SELECT id FROM listed WHERE id IN ({'%s, ' * 7}%s)", keys).fetchall() == [
            (21,)
        ]
    ours.execute(
        f"PREPARE p AS SELECT id FROM listed WHERE id IN ({', '.join(f'${n}' for n in range(1, 9))})"
    )
    assert ours.execute(f"EXECUTE p {tuple(keys)}").fetchall() == [(21,)]


def counting(monkeypatch, module, name):
    function, calls = getattr(module, name), []
    monkeypatch.setattr(module, name, lambda *x: calls.append(x) or function(*x))
    return calls


@pytest.mark.parametrize(
    ("template", "item"),
    [
        ("INSERT INTO t VALUES {} ON CONFLICT (id) DO UPDATE SET v = excluded.v RETURNING id", "(?, 1 + ?)"),
        ("INSERT INTO t VALUES {} ON CONFLICT (id) DO UPDATE SET v = excluded.v RETURNING id", "(?, ?)"),
        ("SELECT id FROM t WHERE id IN ({})", "?"),
        ("DELETE FROM t WHERE v NOT IN ({})", "?::bigint"),
    ],
    ids=["computed", "rows", "in", "cast"],
)
def test_lengths_share_a_plan_unless_their_cells_are_computed(monkeypatch, template, item):
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id int PRIMARY KEY, v bigint)")
        plans = counting(monkeypatch, plan_cache, "plan_statement")
        for n in range(parameter_lists.ROWS_MIN, 20):
            store.sql(template.format(", ".join([item] * n)), list(range(n * item.count("?"))))
        assert len(plans) == (12 if "+" in item else 1)


def test_executemany_writes_all_rows_of_each_set():
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id serial PRIMARY KEY, v int)")
        store.sql_many(f"INSERT INTO t (v) VALUES {', '.join(['(?)'] * 9)}", [[*range(9)], [*range(9, 18)]])
        assert store.sql("SELECT id, v FROM t ORDER BY id").rows() == [(n + 1, n) for n in range(18)]
