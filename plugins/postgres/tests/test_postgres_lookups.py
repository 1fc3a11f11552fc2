"""The forms in which applications write pages and lookups have the source's answers on a follower."""

from random import Random

import psycopg
import pytest
from crescando_postgres import ServerThread
from postgres_everyday import agree, outcome
from postgres_pair import Pair

import crescando
from crescando.query.cut import schedule
from tests.scale import scaled

SCHEMA = """
CREATE TABLE parcels (id int PRIMARY KEY, depot int, label text, weight numeric, seal bytea);
INSERT INTO parcels SELECT n, nullif(n % 5, 4),
    (ARRAY['ab', 'Zug', 'é a', NULL, 'aab_b', '', 'b日a ab'])[1 + n % 7],
    nullif(n * 7 % 11, 3) / 4.0, CASE WHEN n % 9 > 0 THEN substr(sha256(n::text::bytea), 1, n % 6) END
    FROM generate_series(1, 60) n
"""


@pytest.fixture(scope="module")
def both(source_server):
    locale = "TEMPLATE template0 ENCODING UTF8 LOCALE_PROVIDER icu ICU_LOCALE 'en-US' LOCALE 'C.UTF-8'"
    with (
        source_server.database(locale) as source,
        crescando.open(atomic_statements=True) as store,
        ServerThread(store) as server,
    ):
        pair = Pair(source, server)
        try:
            pair.start(SCHEMA)
            pair.check()
            with source.connect() as theirs, psycopg.connect(server.url, autocommit=True) as ours:
                yield ours, theirs
        finally:
            pair.stop()


@pytest.fixture(autouse=True)
def keys_restrict_small_reads(monkeypatch):
    monkeypatch.setattr(schedule, "SMALL_ROWS", 0)


def assert_agree(both, statements):
    differences, n_answered = [], 0
    for query, *parameters in statements:
        ours, theirs = (outcome(each, query, parameters) for each in both)
        n_answered += not isinstance(theirs, Exception)
        if not agree(query, ours, theirs):
            differences.append(f"{query} {parameters}\n  {ours!r:.300}\n  {theirs!r:.300}")
    assert not differences, "\n".join([f"{len(differences)} differ", *differences[:8]])
    assert n_answered > 0.7 * len(statements)


def optional_order(random):
    tests = ["lower($1) = 'a'", "$1 <> 'b' OR $1 IS NULL", "$1 ~ '^[0-9]$'", "$1 = 'b' OR depot > 1"]
    values = random.choice(
        [
            ["label", "upper(label)", "'x'", "$1"],
            ["depot", "-depot", "depot / 2.0", "2", "-1", "1 + 1", "length($1)", "NULL::int"],
            ["($1 = 'b' OR depot > 1)", "label IS NULL"],
        ]
    )

    def choice(depth):
        first, last = (choice(0) if depth and random.random() < 0.3 else random.choice(values) for _ in "ab")
        return f"CASE WHEN {random.choice(tests)} THEN {first} {random.choice(['', f'ELSE {last}'])} END"

    first = choice(1)
    keys = ", ".join(x + random.choice(["", " DESC", " NULLS FIRST"]) for x in (first, choice(1)))
    return random.choice(
        [
            f"SELECT id AS depot, weight AS label FROM parcels ORDER BY {keys}, id LIMIT 20",
            f"SELECT sum(id) FROM (SELECT id FROM parcels ORDER BY {keys}, id LIMIT 9) page",
            f"SELECT count(*) FROM (SELECT id FROM parcels ORDER BY {keys} LIMIT 9) page",
            f"SELECT min(id) FROM parcels GROUP BY depot, label ORDER BY {keys}, 1",
            f"SELECT min(id) FROM parcels GROUP BY {first} ORDER BY {first}",
            f"SELECT {first}, min(id) FROM parcels GROUP BY 1 ORDER BY {first}",
            f"SELECT DISTINCT ON ({first}) id FROM parcels ORDER BY {keys}, id",
            "SELECT depot FROM parcels GROUP BY 1 ORDER BY CASE $1 WHEN 'b' THEN sum(weight) END, 1",
        ]
    )


def test_parameters_select_sort_keys(both):
    statements = []
    for seed in range(scaled(14, 250)):
        query = optional_order(Random(seed)).replace("$1", "$1::text")
        for value in ("A", "b", "7", None):
            spelled = query.replace("$1", f"'{value}'" if value else "NULL")
            statements.append((query, value) if seed % 3 else (spelled,))
    assert_agree(both, statements)


def test_the_plan_has_only_the_selected_condition_and_key(both):
    query = """EXPLAIN SELECT id FROM parcels WHERE CASE WHEN $1 ~ '^[0-9]+$' THEN depot = 1 ELSE id > 9 END
        ORDER BY CASE WHEN lower($1) = 'name' THEN label END, CASE WHEN $1 = '1' THEN weight END LIMIT 3"""
    plans = [str(outcome(both[0], query, [each], is_kept=True)) for each in ("Name", "1", "")]

    columns = [[name for name in ("depot", "label", "weight") if name in each] for each in plans]
    assert columns == [["label"], ["depot", "weight"], []]


def outer_aggregate(random):
    def subquery():
        call = random.choice(
            ["min(p.id)", "count(p.weight)", "max(p.id) FILTER (WHERE p.weight > 1)", "sum(DISTINCT p.depot)"]
        )
        return random.choice(
            [
                f"(SELECT weight FROM parcels WHERE id = {call})",
                f"(SELECT {call})",
                f"(SELECT {call} FROM parcels WHERE id < 0)",
                f"(SELECT count(*) + {call} FROM parcels WHERE id < {call})",
                f"(SELECT sum(id + {call}) FROM parcels)",
                f"(SELECT (SELECT id FROM parcels WHERE id = q.id + {call}) FROM parcels q WHERE id = 2)",
                f"(SELECT max(id) FROM (SELECT id FROM parcels WHERE id < {call}) q)",
                f"(SELECT {call} FROM parcels WHERE id < 0 HAVING true)",
                f"(SELECT id FROM parcels WHERE depot = p.depot AND id > {call} ORDER BY id LIMIT 1)",
                f"(EXISTS (SELECT FROM parcels WHERE id = 3 * {call}))::int",
            ]
        )

    key = random.choice(["depot", "depot", "id", "depot, upper(label)", "id % 3", ""])
    other = random.choice(["count(*)", "sum(count(*)) OVER ()", "max(label)", subquery()])
    query = f"SELECT {random.choice(['', 'DISTINCT'])} {key or 0}, {subquery()}, {other} FROM parcels p"
    query += random.choice(["", "", " WHERE id > 40", " WHERE id < 0"]) + (key and f" GROUP BY {key}")
    return query + random.choice(["", "", f" HAVING {subquery()} > 1"]) + " ORDER BY 1, 2 LIMIT 30"


def test_a_subquery_uses_the_aggregates_of_its_enclosing_query(both):
    assert_agree(both, [(outer_aggregate(Random(seed)),) for seed in range(scaled(15, 300))])


def computed_bounds(random):
    def value():
        return random.choice(
            [
                "(SELECT id FROM chosen)",
                "(SELECT weight FROM chosen)",
                "coalesce((SELECT depot FROM chosen), 2)",
                "(SELECT count(*) FROM chosen WHERE depot > 0)",
                "(SELECT id FROM parcels ORDER BY weight, id LIMIT 1)",
                "(SELECT id FROM chosen WHERE depot = p.depot)",
            ]
        )

    def bound():
        return random.choice(["{} + {}", "{} - 0.5 * {}", "greatest({}, {})"]).format(value(), value())

    rows = random.choice(["WHERE id = $1", "WHERE id < $1 ORDER BY id DESC LIMIT 1"])
    test = random.choice(["id > {}", "id = {}", "id BETWEEN {} AND 9 + {}", "{} BETWEEN depot AND id"])
    return (
        f"WITH chosen AS (SELECT * FROM parcels {rows}) SELECT id, {value()} AS shown, "
        f"rank() OVER (ORDER BY depot) FROM parcels p WHERE {test.format(bound(), bound())} ORDER BY id"
    )


def test_scalar_subqueries_compute_bounds(both):
    queries = [computed_bounds(Random(seed)) for seed in range(scaled(8, 120))]
    many = (
        "WITH a AS (TABLE parcels) SELECT (SELECT id FROM a) FROM a WHERE id < $1 ORDER BY (SELECT 1 FROM a)"
    )
    assert_agree(both, [(query, key) for query in queries for key in (0, 9, 21)] + [(many, 3)])


def neighbor(random):
    column = random.choice(["id", "id", "depot", "nullif(id % 20, 7)"])
    call = f"{random.choice(['min', 'max'])}({column})"
    output = random.choice(
        [call, call, f"coalesce({call}, 3)", f"{call} FILTER (WHERE depot = 1)", f"{call} + count(*)"]
    )
    test = f"id {random.choice(['<', '<=', '>', '>='])} p.id"
    test += random.choice(["", "", " AND depot = p.depot", " AND id < p.id + 9", " AND weight <> p.weight"])
    key = f"(SELECT {output} FROM parcels WHERE {test})"
    rows = random.choice(["id % 17 = 1", "id > 57", "id = 30"])
    return random.choice(
        [
            f"SELECT (SELECT weight FROM parcels WHERE id = {key}) FROM parcels p WHERE {rows} ORDER BY id",
            f"SELECT p.id, q.id FROM (SELECT * FROM parcels WHERE {rows}) p "
            f"LEFT JOIN parcels q ON q.id = {key} ORDER BY 1",
            f"SELECT id, rank() OVER () FROM parcels p WHERE id >= {key} AND {rows} ORDER BY 1",
        ]
    )


def test_an_extreme_selects_a_neighboring_row(both):
    assert_agree(both, [(neighbor(Random(seed)),) for seed in range(scaled(15, 200))])


def test_the_rows_of_subqueries_are_ordered(both):
    row = "(SELECT ROW({}) FROM parcels WHERE id = p.id + {})"
    queries = [
        f"SELECT {row.format(fields, 0)} {op} {row.format(fields, step)} FROM parcels p ORDER BY id"
        for fields in ("depot, weight - 1", "seal, -id", "depot, label", "depot > 1, weight::float8")
        for op, step in (("<", 1), (">=", 5), ("<=", 55))
    ]
    assert_agree(both, [(each,) for each in queries])


def test_a_choice_among_null_parameters_keeps_their_type(both):
    choices = "CASE WHEN id > 1 THEN $1::text END", "coalesce($1::text, NULL)"
    assert_agree(both, [(f"SELECT upper({x}) FROM parcels ORDER BY {x}, id", None) for x in choices])


def test_bytes_are_encoded_as_hexadecimal_digits(both):
    query = (
        "SELECT id, encode(seal, $1) FROM parcels WHERE encode(seal, $1) IS DISTINCT FROM '6b' ORDER BY id"
    )
    assert_agree(both, [(query, name) for name in ("hex", "HEX", "base64", None, "octal")])


def lookaround_pattern(random):
    def sequence():
        atoms = random.choices(["a", "b", ".", r"\w", "[^a]", " ", "(?:a|ab)"], k=random.randint(1, 2))
        return "".join(x + random.choice(["", "", "", "*", "+", "?", "+?", "{2}"]) for x in atoms)

    def constraint():
        if random.random() < 0.15:
            return random.choice(["^", "$", r"\y", r"\m"])
        body = random.choice(["{}", "{}", "({})", "{}$", "^{}", "{}|b", r"{}\M"]).format(sequence())
        return f"(?{random.choice(['=', '!', '<=', '<!'])}{body})"

    start, end = ("".join(constraint() for _ in range(random.choice([0, 1, 1, 2]))) for _ in "ab")
    return start + random.choice(["", "{}", "{}", "({})"]).format(sequence()) + end


def test_lookahead_and_lookbehind_at_the_ends_of_a_pattern(both):
    query = r"""SELECT label ~ $1, regexp_replace(label, $1, '<\&,\1>', 'g'), regexp_match(label, $1, 'i'),
        regexp_split_to_array(label, $1), regexp_instr(label, $1, 2) FROM parcels WHERE id < 22 ORDER BY id"""
    patterns = [lookaround_pattern(Random(seed)) for seed in range(scaled(30, 1_200))]
    filtered = "SELECT count(*) FROM parcels WHERE label ~ $1"
    assert_agree(
        both, [(x, pattern) for pattern in (*patterns, "(?=a)*", "(?<=a") for x in (query, filtered)]
    )


@pytest.mark.parametrize("pattern", ["a(?=b)b", "(a(?=b))", "a(?=b)|b", "b|(?!a)", "(?=(?!a))"])
def test_other_lookahead_is_refused(both, pattern):
    with pytest.raises(psycopg.errors.FeatureNotSupported, match="either end of a pattern"):
        both[0].execute("SELECT label ~ %s FROM parcels", [pattern])
