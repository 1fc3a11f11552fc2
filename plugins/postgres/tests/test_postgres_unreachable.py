"""A branch that constants or parameters make unreachable is neither cast nor refused."""

from random import Random

import psycopg
import pytest
from postgres_everyday import agree, outcome
from psycopg import sql

from tests.scale import scaled

SCHEMA = """CREATE TABLE items (id int PRIMARY KEY, label text, token uuid, day date);
    INSERT INTO items VALUES (1, 'wool', md5('1')::uuid, '2024-03-01'), (2, '2', NULL, NULL)"""

# Each guard holds for the empty string. Each use fails for it, or is refused.
GUARDS = (
    "{} = ''",
    "length(trim({})) < 1",
    "nullif({}, '') IS NULL",
    "{} IN ('', 'all')",
    "NOT ({} <> '' AND true)",
    "cardinality(ARRAY[]::int[]) = 0 AND coalesce({}, '') = ''",
)
CASTS = (
    "id = {}::numeric",
    "token = {}::uuid",
    "day < {}::date",
    "{}::jsonb ? label",
    "day > to_date({}, 'YYYY') - {}::interval",
    "id IN (SELECT id FROM items WHERE id = {}::float8)",
)
REFUSED = "to_tsvector(label) @@ to_tsquery({})", "label::tsvector @@ {}::tsquery"
FORMS = (
    "({guard}) OR {use}",
    "id = 2 OR ({guard}) OR {use} OR ({guard})",
    "NOT ({guard}) AND {use}",
    "CASE WHEN {guard} THEN id = 1 ELSE {use} END",
    "CASE WHEN NOT ({guard}) THEN id > 0 AND ({use} OR id = 2) END",
    "CASE WHEN id = 2 THEN false WHEN {guard} THEN true WHEN {use} THEN false END",
    "coalesce(nullif({guard}, false), {use})",
)


@pytest.fixture(scope="module")
def both(server, source_server):
    with (
        source_server.database() as source,
        source.connect() as theirs,
        psycopg.connect(server.url, autocommit=True) as ours,
    ):
        ours.execute(SCHEMA)
        theirs.execute(SCHEMA)
        yield ours, theirs


def test_generated_branches_agree_with_postgres(both):
    differences = []
    for seed in range(50):
        random = Random(seed)
        use = random.choice(CASTS + REFUSED)
        condition = FORMS[seed % len(FORMS)].format(guard=random.choice(GUARDS), use=use)
        frame = random.choice(["SELECT id, {} FROM items ORDER BY id", "SELECT count(*) FROM items WHERE {}"])
        is_literal = random.random() < 0.5
        # The statements of one shape share their translations, in either order.
        for value in [""] if use in REFUSED else random.sample(["", "2", "2024-05-01"], 3):
            operand, parameters = (f"'{value}'::text", []) if is_literal else ("$1::text", [value])
            query = frame.format(condition.replace("{}", operand))
            ours, theirs = (outcome(each, query, parameters) for each in both)
            # Where PostgreSQL converts a constant early, the store may have no row that needs it.
            if not (agree(query, ours, theirs) or isinstance(theirs, Exception)):
                differences.append(f"{query} {parameters}\n  {ours!r:.200}\n  {theirs!r:.200}")
    assert not differences, "\n".join(differences)


SWITCHES = (
    "{a} = ''",
    "{a} IN ('all', '2')",
    "{a} IS NULL",
    "{n} > 0",
    "NOT ({n} = 1)",
    "cardinality({ids}) = 0",
    "length({a}) > {n}",
    "{a} ~ '^[0-9]+$'",
)
FILTERS = (
    "i.id = {n}",
    "j.label = {a}",
    "j.id = ANY ({ids})",
    "j.id IS NOT NULL",
    "j.day IS NULL",
    "j.id IN (SELECT id FROM items WHERE {a} = '' OR label = {a})",
    "true",
    "NULL::bool",
)
CHOICES = (
    "({} OR {})",
    "({} AND {})",
    "NOT ({} AND {})",
    "CASE WHEN {} THEN {} END",
    "CASE WHEN {} THEN {} WHEN {} THEN {} ELSE {} END",
)


def optional_filter(random, depth):
    if not depth or random.random() < 0.2:
        return random.choice(random.choice([SWITCHES, FILTERS]))
    choice = random.choice(CHOICES)
    return choice.format(*(optional_filter(random, depth - 1) for _ in range(choice.count("{}"))))


def test_generated_switches_agree_with_postgres(both):
    differences = []
    for seed in range(scaled(10, 1_500)):
        random = Random(seed)
        shape = (
            f"SELECT i.id, j.id FROM items i LEFT JOIN items j ON j.id >= i.id"
            f" AND {optional_filter(random, 2)} WHERE {optional_filter(random, 2)}"
            " AND coalesce({a}, {n}::text, {ids}::text) IS NOT NULL ORDER BY 1, 2"
        )
        for _ in range(4):
            values = [random.choice(x) for x in (["", "wool", "2", None], [0, 1, 2, None], [[], [1], [1, 2]])]
            if seed % 2:
                query, parameters = shape.format(a="$1::text", n="$2::int", ids="$3::int[]"), values
            else:
                a, n, ids = (sql.Literal(each).as_string() for each in values)
                query, parameters = shape.format(a=f"{a}::text", n=f"{n}::int", ids=f"{ids}::int[]"), []
            ours, theirs = (outcome(each, query, parameters) for each in both)
            if not agree(query, ours, theirs):
                differences.append(f"{query} {parameters}\n  {ours!r:.200}\n  {theirs!r:.200}")
    assert not differences, "\n".join(differences)


def test_a_switch_selects_the_plan(both):
    cursor = psycopg.RawCursor(both[0])
    query = "EXPLAIN SELECT * FROM items WHERE CASE WHEN $1 > 0 THEN id = $1 ELSE $2 = '' OR label = $2 END"
    plans = [str(cursor.execute(query, each).fetchall()) for each in ([2, ""], [0, "wool"], [0, ""])]

    assert ["primary key" in each for each in plans] == [True, False, False]
    assert ["label" in each for each in plans] == [False, True, False]


def test_a_reachable_branch_fails_at_each_execution(both):
    cursor = psycopg.RawCursor(both[0])
    for use, problem in ((REFUSED[0], "to_tsvector"), (CASTS[1], "uuid")):
        query = f"SELECT count(*) FROM items WHERE {{}} = '' OR {use}"
        for value in ("", "wool", "", "wool"):
            for arguments in (
                (query.format("$1", "$1"), [value]),
                (query.format(*[f"'{value}'::text"] * 2),),
            ):
                if value:
                    with pytest.raises(psycopg.Error, match=problem):
                        cursor.execute(*arguments, prepare=True)
                else:
                    assert cursor.execute(*arguments, prepare=True).fetchall() == [(2,)]


def test_an_unreachable_branch_keeps_its_effect_on_types_and_groups(both):
    rank, key = "ts_rank(to_tsvector(label), to_tsquery($1))", "coalesce($1, $1::text::numeric * id)"
    for query, parameters in {
        f"SELECT CASE WHEN $1 = '' THEN 1 ELSE {rank} END / 2 FROM items": [""],
        "SELECT CASE WHEN $1 <> '' THEN sum($1::numeric) END FROM items": [""],
        f"SELECT {key} FROM items GROUP BY {key}": [1],
        "SELECT true OR id = ''::int FROM items": [],
        "SELECT length('a') = 1 OR length('b') = 1": [],
        "SELECT length($1) = 1 OR length($2) = 1": ["a", "b"],
    }.items():
        assert agree(query, *(outcome(each, query, parameters) for each in both)), query
    with pytest.raises(psycopg.errors.UndefinedFunction):  # Its type decides how the result is divided.
        both[0].execute("SELECT CASE WHEN true THEN 1 ELSE area(box(label)) END / 2 FROM items")
