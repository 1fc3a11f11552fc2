"""Every type, in each of its spellings, is stored alike by every way in."""

import random

import pytest
import sqlalchemy as sa

import crescando
from crescando import col, errors
from crescando.expressions.values import fitting
from tests.catalog.datatypes.spellings import SETUP, VALUES
from tests.catalog.datatypes.ways import WAYS, Target, attempts, duplicated_keys, quoted, wrong_values
from tests.scale import quick_cases, scaled

BY_TYPE = {case.type: case for case in VALUES}
NORMALISED = ("uuid", "char(4)", "jsonb", "uuid[]")


def each_type(condition=bool):
    return pytest.mark.parametrize("case", list(filter(condition, VALUES)), ids=lambda case: case.type)


def sampled(case, size):
    cells = attempts(case)
    return cells if case.type in NORMALISED else scaled(random.Random(case.type).sample(cells, size), cells)


@pytest.fixture(scope="module")
def target(tmp_path_factory):
    with crescando.open(storages=2) as store:
        for statement in SETUP:
            store.sql(statement)
        engine = sa.create_engine("crescando://", connect_args={"database": store})
        yield Target(store, engine, tmp_path_factory.mktemp("ways"))
        engine.dispose()


@each_type()
def test_stored_values_are_equal(target, case):
    assert wrong_values(target, case, sampled(case, 4)) == []


@quick_cases(every=4)
@each_type(lambda case: case.can_be_key)
def test_keys_are_equal(target, case):
    assert duplicated_keys(target, case, sampled(case, 3)) == []


def test_the_matrix_finds_a_planted_bug(target, monkeypatch):
    monkeypatch.setattr(fitting, "_without_padding", lambda strings: strings)
    case = BY_TYPE["char(4)"]
    cells = [cell for cell in attempts(case) if cell[0] in ("csv", "literal")]
    assert {name for name, *_ in wrong_values(target, case, cells)} == {"csv"}
    assert {name for name, _ in duplicated_keys(target, case, cells)} == {"csv"}


@each_type(lambda case: case.invalid and scaled(case.type in (*NORMALISED, "mood", "smallint", "time"), True))
def test_an_invalid_value_is_rejected_and_located(target, case):
    assert wrong_values(target, case, attempts(case)[:1]) == []
    for name, way in WAYS.items():
        with pytest.raises((errors.CrescandoError, sa.exc.DBAPIError)) as caught:
            way.write(target._replace(n=0 if way.is_update else 1), case.invalid)
        if way.is_file:
            place = {"csv": "csv, line 2", "json lines": "jsonl, line 1", "parquet": "parquet, row 1"}
            assert "in." + place.get(name, "xlsx, row 2") in str(caught.value)
            assert "column 'v'" in str(caught.value)
    assert target.table.select().rows() == [(0, case.value)]


@quick_cases(every=3)
@each_type(lambda case: case.type in (*NORMALISED, "token", "time", "inet", "interval", "date[]"))
def test_each_spelling_finds_the_key(target, case):
    duplicated_keys(target, case, [])
    queries = (
        "SELECT n FROM t WHERE v = ?",
        "SELECT n FROM t WHERE ? <= v",
        "SELECT n FROM t WHERE NOT v <> ?",
        "SELECT a.n FROM t a JOIN t b ON a.n = b.n WHERE b.v = ?",
        "SELECT n FROM (SELECT n, v, rank() OVER (ORDER BY n) AS r FROM t) x WHERE v IN (?) OR r = 9",
    )
    for spelling in case.python_values:
        assert target.table.count(col("v") == spelling) == 1
        assert target.table.count(col("v").isin([spelling])) == 1
        assert target.table.count(col("v") > spelling) == 0
        for query in queries:
            assert target.store.sql(query, (spelling,)).rows() == [(-1,)], (query, spelling)
    for string in case.strings:
        for query in queries:
            assert target.store.sql(query.replace("?", quoted(string))).rows() == [(-1,)], (query, string)
    updated = target.store.sql_many("UPDATE t SET n = n + 1 WHERE v = ?", [(x,) for x in case.python_values])
    assert updated == len(case.python_values)


@pytest.mark.parametrize("kind", NORMALISED)
def test_computed_values_defaults_and_new_types_are_normalised(target, kind):
    case, sql = BY_TYPE[kind], target.store.sql
    plain = "text[]" if kind.endswith("]") else "text"
    spelling = quoted(case.strings[-1])
    sql("DROP TABLE IF EXISTS t")
    sql(f"CREATE TABLE t (n int PRIMARY KEY, a {plain}, b {kind}, c {kind} DEFAULT {spelling})")
    for n in range(3):
        sql(f"INSERT INTO t (n, a) VALUES (?, {spelling})", (n,))
    sql(f"UPDATE t SET b = coalesce(b, a::{kind})")
    sql(f"ALTER TABLE t ADD COLUMN d {kind} DEFAULT {spelling}")
    sql(f"ALTER TABLE t ALTER COLUMN a TYPE {kind} USING a::{kind}")
    assert target.table.select(["a", "b", "c", "d"]).rows() == [(case.value,) * 4] * 3
