"""Compares the types and functions of every family with PostgreSQL's, to the last character."""

import re
from dataclasses import replace
from functools import cache

import pytest
from postgres_everyday import FAMILIES, Family, agree, outcome
from postgres_everyday._newer import RESULTS
from test_postgres_dialect import ours, referee  # noqa: F401

from crescando.compute.functions import FUNCTIONS, OVERLOADS
from crescando.sql.postgres import rules
from tests.scale import scaled

N_STATEMENTS = 20_000
SLOW_FAMILIES = "arrays", "json", "numerics"


@pytest.fixture(scope="module")
def family_of(ours, referee):  # noqa: F811
    @cache
    def created(name):
        family = Family(name)
        family.create(ours)
        family.create(referee)
        return family

    return created


@pytest.mark.parametrize("name", FAMILIES)
def test_statements_have_the_same_outcome(ours, referee, family_of, name):  # noqa: F811
    family, n_forms = family_of(name), sum(len(Family(each).forms) for each in FAMILIES)
    step = scaled(3, 1) if name in SLOW_FAMILIES else 1
    seeds = range(0, len(family.forms) * scaled(1, -(-N_STATEMENTS // n_forms)), step)
    assert not (found := list(family.differences(ours, referee, seeds))), "\n".join(found[:20])


def test_newer_functions_have_the_same_outcome(ours, referee, family_of):  # noqa: F811
    if referee.info.server_version < 180_000:
        pytest.skip("the referee is older than PostgreSQL 18")
    family = family_of("_newer")
    seeds = range(len(family.forms) * scaled(1, 20))
    assert not (found := list(family.differences(ours, referee, seeds))), "\n".join(found[:20])


def test_newer_functions_have_the_results_of_postgresql_18(ours, referee):  # noqa: F811
    for expression, expected in RESULTS.items():
        for server in (ours, referee) if referee.info.server_version >= 180_000 else (ours,):
            query = f"SELECT ({expression})::text FROM (VALUES (1, 7), (2, NULL)) v (id, x) LIMIT 1"
            assert server.execute(query).fetchall() == [(expected,)], expression


def test_a_planted_bug_is_found(ours, referee, family_of, monkeypatch):  # noqa: F811
    family = family_of("equality")
    monkeypatch.setattr(family, "forms", ["reverse(<numeric>::text)"])
    monkeypatch.setitem(FUNCTIONS, "reverse", replace(FUNCTIONS["reverse"], scalar=str, vector=None))
    assert list(family.differences(ours, referee, range(10)))


def test_every_function_is_compared():
    forms = (form for each in (*FAMILIES, "_newer") for form in Family(each).forms)
    words = set(re.findall(r"\w+", " ".join(forms).lower()))
    names = {each for each in (*OVERLOADS, *rules.CALLS, *rules.SETS) if re.fullmatch(r"[a-z]\w*", each)}
    internal = {"cast", "dsign", "dtof", "dtoi8"}  # The binder calls these for sign and for casts.
    internal |= {"partition_hash", "partition_remainder"}  # The follower's tests compare hash partitions.
    words.add("uuid_generate_v4")  # In PostgreSQL, it needs an extension.
    refused = re.compile(r"current_time|jsonb?_(path_|populate_record).*")
    assert not " ".join(sorted(each for each in names - words - internal if not refused.fullmatch(each)))


KEYS = """
CREATE TABLE spelled (id numeric PRIMARY KEY, u numeric UNIQUE, i interval, v numeric)
CREATE TABLE user_of (id int PRIMARY KEY, p numeric REFERENCES spelled ON UPDATE CASCADE ON DELETE CASCADE)
INSERT INTO spelled VALUES (1.0, 2.50, '1 year', 1.0), (2, 3, '24 hours', 1.00)
INSERT INTO spelled VALUES (1.00, 7)
INSERT INTO spelled VALUES (5, 2.500)
INSERT INTO spelled VALUES (5, 9.0), (6, 9.00)
INSERT INTO spelled SELECT v, 11 FROM spelled WHERE id=2
INSERT INTO spelled VALUES (1.000, 8) ON CONFLICT (id) DO UPDATE SET u = 3.0
INSERT INTO spelled VALUES (1.000, 8) ON CONFLICT (id) DO UPDATE SET u = excluded.v
INSERT INTO user_of VALUES (1, 1.000), (2, 2.0)
INSERT INTO user_of VALUES (3, 1.5)
UPDATE spelled SET u = v
UPDATE spelled SET id = v WHERE id = 2.00
SELECT count(*) FROM spelled WHERE id = 1.000
ALTER TABLE spelled ADD UNIQUE (v)
ALTER TABLE spelled ADD UNIQUE (i)
SELECT date '2023-01-01' + i FROM spelled ORDER BY 1
CREATE UNIQUE INDEX ON spelled (v)
DELETE FROM spelled WHERE id IN (1.0)
SELECT id FROM user_of
"""


def test_keys_treat_equal_values_as_one(ours, referee):  # noqa: F811
    for each in KEYS.strip().splitlines():
        assert agree(each, *(outcome(x, each, is_kept=True) for x in (ours, referee))), each


def test_json_is_still_grouped_as_a_string(ours):  # noqa: F811
    rows = "(VALUES ('1'::json), ('1'), ('1.0')) v (j)"
    for each in (
        "SELECT DISTINCT j FROM {}",
        "SELECT j FROM {} GROUP BY j",
        "SELECT j FROM {} UNION SELECT '1'",
    ):
        assert sorted(outcome(ours, each.format(rows))[1]) == [[b"1"], [b"1.0"]]


def test_the_missing_row_of_an_outer_join_is_not_counted(ours):  # noqa: F811
    ours.execute("CREATE TABLE counted (id int PRIMARY KEY); INSERT INTO counted VALUES (1), (2)")
    query = "SELECT count(b.*), count(a) FROM counted a LEFT JOIN {} b ON a.id = b.id + 1"
    assert ours.execute(query.format("counted")).fetchall() == [(1, 2)]
    assert ours.execute(query.format("(SELECT 1 AS id)")).fetchall() == [(1, 2)]


@pytest.mark.parametrize(
    ("kind", "small", "large"),
    [
        ("interval", "9 hours", "1 day"),
        ("inet", "9.0.0.0", "10.0.0.0"),
        ("int[]", "{9}", "{10}"),
        ("numeric", "9", "10"),
    ],
)
def test_parameters_compare_as_their_type(ours, referee, kind, small, large):  # noqa: F811
    for each in (
        "{} < {}",
        "greatest({}, {})",
        "max(x) FROM (VALUES ({}), ({})) v (x)",
        "{} UNION SELECT {} ORDER BY 1",
    ):
        statement = "SELECT " + each.format(f"$1::{kind}", f"$2::{kind}"), [small, large]
        assert outcome(ours, *statement) == outcome(referee, *statement)
