"""Compares the implicit conversions with PostgreSQL's, in a zone in which the store's own would differ."""

import pytest
from postgres_everyday import Family, agree, outcome
from postgres_everyday._mixed import ELEMENTS, SAMPLES
from test_postgres_dialect import ours, referee  # noqa: F401
from test_postgres_time import compare, in_zone

from tests.scale import scaled

FAMILY = Family("_mixed")


@pytest.fixture(scope="module")
def both(ours, referee):  # noqa: F811
    with in_zone("America/New_York", ours, referee):
        FAMILY.create(ours)
        FAMILY.create(referee)
        yield ours, referee


def test_pairs_of_types(both):
    found = list(FAMILY.differences(*both, range(0, len(FAMILY.forms), scaled(7, 1))))
    assert not found, "\n".join(found[:20])


@pytest.mark.parametrize(("kind", "array"), ELEMENTS)
def test_array_parameters(both, kind, array):
    column = f"c{list(SAMPLES).index(kind)}_1"
    tests = f"{column} = ANY ($1::{array}), {column} <> ALL ($1::{kind}[])"
    query = f"SELECT {tests} FROM {FAMILY.table} ORDER BY id"
    for sample in SAMPLES[array]:
        a, b = (outcome(each, query, [sample]) for each in both)
        assert agree(query, a, b), (sample, a, b)


@pytest.mark.parametrize("form", ["$1::int[] ORDER BY 1", "DISTINCT $1::int[]", "$1::int[] GROUP BY 1"])
def test_an_array_parameter_keeps_its_type_as_a_key(both, form):
    for query in (f"SELECT ARRAY[1] = (SELECT {form})", f"SELECT ARRAY[1] EXCEPT (SELECT {form})"):
        for sample in ("{1}", "{}", None):
            a, b = (outcome(each, query, [sample]) for each in both)
            assert agree(query, a, b), (query, sample, a, b)


def test_chained_joins_and_changes_of_type(both):
    script = """
        CREATE TABLE tz (z timestamptz, d date)
        INSERT INTO tz VALUES ('2013-07-01', '2013-07-01')
        SELECT z IN (SELECT d FROM tz) FROM tz
        SELECT * FROM tz a FULL JOIN tz b USING (z, d) NATURAL JOIN (SELECT d z, d FROM tz) c NATURAL JOIN tz
        ALTER TABLE tz ALTER z TYPE timestamp, ALTER d TYPE timestamptz
        SELECT * FROM tz
    """
    compare(both, script)


def test_a_widened_join_key_with_nulls(both):
    script = """
        CREATE TABLE widened (n numeric, d numeric(12,2))
        INSERT INTO widened VALUES (1, NULL), (2, 1), (3, 2), (4, 3)
        SELECT a.n, b.d FROM widened a JOIN widened b ON a.n = b.d ORDER BY 1
    """
    compare(both, script)


def test_padding_survives_a_choice_with_null(both):
    script = """
        CREATE TABLE codes (id int, code char(3))
        INSERT INTO codes VALUES (1, 'a'), (2, ''), (3, 'abc')
        SELECT min(CASE WHEN id = 1 THEN code END), max(greatest(code, NULL)) FROM codes WHERE id < 3
        SELECT CASE WHEN id < 3 THEN code END FROM codes GROUP BY 1 ORDER BY 1
        SELECT code FROM codes UNION SELECT NULL ORDER BY 1
        SELECT coalesce(CASE WHEN id = 1 THEN code END, 'longer') FROM codes ORDER BY id
        CREATE VIEW first_codes AS SELECT NULL::bpchar AS code
        CREATE OR REPLACE VIEW first_codes AS SELECT CASE WHEN id = 1 THEN code END AS code FROM codes
        SELECT * FROM first_codes ORDER BY 1
        DELETE FROM codes WHERE id = 1 RETURNING CASE WHEN id = 1 THEN code END
    """
    compare(both, script)


def test_a_copy_of_a_choice_with_null_has_no_length(both):
    script = """
        CREATE TABLE tags (id int, tag char(3))
        INSERT INTO tags VALUES (1, 'abc')
        CREATE VIEW chosen_tags AS SELECT tag, CASE WHEN id > 0 THEN tag END AS chosen FROM tags
        CREATE TABLE of_table AS SELECT tag, CASE WHEN id > 0 THEN tag END AS chosen FROM tags
        CREATE TABLE of_view AS SELECT * FROM chosen_tags
    """
    compare(both, script)
    for table in ("of_table", "of_view"):
        compare(both, f"INSERT INTO {table} VALUES ('a', 'abcdef')")
        compare(both, f"INSERT INTO {table} VALUES ('abcdef', 'a')")
        compare(both, f"SELECT * FROM {table} ORDER BY 1")


def test_nullif_of_networks_is_an_address(both):
    compare(
        both,
        "SELECT nullif(x, '10.0.0.0/8') FROM (VALUES ('1.2.3.4'::cidr), ('10.0.0.0/8')) v (x) ORDER BY 1",
    )


@pytest.mark.parametrize(
    ("key", "test"),
    [
        ("z AT TIME ZONE 'Asia/Tokyo'", "= timestamp '2024-03-01 09:00'"),
        ("date_trunc('month', z)", "< timestamptz '2024-04-01'"),
        ("time '23:00' - t", "< interval '5 hours'"),
        ("n * interval '1 day'", "< interval '30 hours'"),
        ("n BETWEEN 0 AND 1", "AND 1 > 0"),
        ("n IN (1, n + 1)", "OR 1 > 5"),
    ],
)
def test_conditions_on_computed_group_keys(both, key, test):
    condition, groups = f"({key}) {test}", f"FROM keyed GROUP BY {key}"
    script = f"""
        CREATE TABLE keyed (n int, z timestamptz, t time)
        INSERT INTO keyed VALUES (1, '2024-03-01Z', '20:00'), (2, '2024-06-01Z', '1:00'), (NULL, NULL, NULL)
        SELECT {key}, sum(n) {groups} HAVING {condition} ORDER BY 2
        SELECT sum(n), count(*) FILTER (WHERE {condition}) OVER () {groups} ORDER BY {condition}, 1
        SELECT sum(n), count(*) OVER w {groups} WINDOW w AS (ORDER BY {condition}) ORDER BY 1
        CREATE VIEW keyed_sums AS SELECT sum(n), {condition} AS holds {groups} HAVING {condition}
        SELECT * FROM keyed_sums ORDER BY 1
    """
    try:
        compare(both, script)
        # PostgreSQL 15 does not set a key to NULL in the total once it has merged it into an AND or OR.
        totals = f"SELECT {condition}, sum(n) FROM keyed GROUP BY ROLLUP (({key})) ORDER BY 2"
        assert outcome(both[0], totals)[1] == [[b"t", b"1"], [b"f", b"2"], [None, b"3"], [None, None]]
    finally:
        compare(both, "DROP TABLE keyed CASCADE")


def test_a_key_with_a_constant_value_is_null_in_the_total(both):
    """PostgreSQL 15 takes this key for a constant, so its DISTINCT drops the total."""
    query = "SELECT DISTINCT coalesce(2, n) FROM (VALUES (1)) v (n) GROUP BY CUBE (coalesce(2, n)) ORDER BY 1"
    assert outcome(both[0], query)[1] == [[b"2"], [None]]
