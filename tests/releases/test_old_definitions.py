"""Definitions in the default dialect of releases up to 0.8.0 keep their answers and take the same writes."""

import json
import shutil
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path

import pytest

import crescando
from crescando import errors
from tests.releases.old_definitions import COMMITS, KEY, NORMAL, outcomes
from tests.scale import quick_cases

STORES = Path(__file__).parent / "stores"


@pytest.fixture
def store(tmp_path):
    with crescando.open(shutil.copytree(STORES / "format-10" / "store", tmp_path / "db")) as opened:
        yield opened


@quick_cases("3", "10")
@pytest.mark.parametrize("version", COMMITS)
def test_every_step_has_the_outcome_of_the_release_that_wrote_the_store(tmp_path, version):
    folder = STORES / f"format-{version}"
    with crescando.open(shutil.copytree(folder / "store", tmp_path / "db")) as store:
        assert outcomes(store) == json.loads((folder / "outcomes.json").read_text())


@pytest.mark.parametrize("version", [1, 2])
def test_columns_from_before_sql_keep_their_types(tmp_path, version):
    fixture = Path(__file__).parents[1] / "composition/durability/stores" / f"format-{version}"
    insert = 'INSERT INTO kinds (k, "int8", "timestamp", "decimal(9,2)") VALUES (?, ?, ?, ?)'
    with crescando.open(shutil.copytree(fixture, tmp_path / "db")) as store:
        store.sql(insert, [0, 127, "2024-01-31 10:00+02:00", 0.125])
        with pytest.raises(errors.CrescandoError) as caught:
            store.sql(insert, [-1, 128, None, None])
        found = store.sql('SELECT "int8", "timestamp", "decimal(9,2)" FROM Kinds WHERE K <= 0').rows()

    assert caught.value.sqlstate == "22003"
    assert found == [(127, datetime(2024, 1, 31, 8, tzinfo=UTC), Decimal("0.13"))]


def test_an_unnormalised_key_is_looked_up(store):
    plan = store.sql("EXPLAIN SELECT n FROM tokens WHERE token = ?", [KEY]).rows()
    assert "look up the primary key" in str(plan)


def test_an_unnormalised_element_is_found(store):
    assert store.sql("SELECT id FROM lists WHERE ? = ANY (tokens)", [KEY]).rows() == [(1,)]


def test_an_unnormalised_column_matches_patterns(store):
    assert store.sql("SELECT n FROM tokens WHERE token LIKE 'A0%' AND doc ILIKE ?", ["%json"]).rows() == [
        (1,)
    ]


def test_a_new_column_is_normalised_in_a_statement_with_an_old_one(store):
    store.sql("CREATE TABLE fresh (id uuid PRIMARY KEY, n int)")
    store.sql("INSERT INTO fresh VALUES (?, 1)", [KEY])
    joined = "SELECT id, token FROM fresh JOIN tokens USING (n) WHERE id = {0} AND token = {0}"

    assert store.sql(joined.format(f"'{KEY}'")).rows() == [(NORMAL, KEY)]
    assert store.sql(joined.format("$1"), [KEY]).rows() == [(NORMAL, KEY)]


def test_declaring_a_type_again_normalises_the_column(store):
    store.sql("DELETE FROM orders WHERE id = 2")
    store.sql("DROP VIEW codes, strings")
    store.sql("ALTER TABLE orders ALTER code TYPE char(4)")

    assert store.sql("SELECT id, code FROM orders WHERE code = 'a' ORDER BY id").rows() == [
        (1, "a   "),
        (3, "a   "),
    ]
