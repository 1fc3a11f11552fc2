"""Definitions that were stored under the eager COALESCE keep their values; only needless errors are gone.

Release 0.5.0 ran `write` in each of its two dialects, and recorded its `outcomes` in ``outcomes.json``.
"""

import json
import shutil
from pathlib import Path

import pytest

import crescando
from crescando.errors import CrescandoError

FIXTURE = Path(__file__).parent / "stores" / "format-7-coalesce-definitions"

COLUMNS = "id int PRIMARY KEY, price int, quantity int"
PRICE = "coalesce(price, 12 / quantity)"
ROWS = {1: "7, 3", 2: "NULL, 3", 3: "NULL, NULL", 4: "-7, 3", 5: "NULL, 0", 6: "7, 0", 7: "-7, 0"}
"""Price and quantity by id. Row 5 needs the division by zero, and rows 6 and 7 do not."""

VIEWS = {
    "projected": f"SELECT id, {PRICE} AS paid FROM lines",
    "filtered": f"SELECT id, price AS paid FROM lines WHERE {PRICE} > 0",
    "summed": f"SELECT id, sum({PRICE}) AS paid FROM lines GROUP BY id",
    "windowed": f"""SELECT id, {PRICE} AS paid
        FROM (SELECT id, price, max(quantity) OVER (PARTITION BY id) AS quantity FROM lines) w""",
}
TABLES = {
    "checked": f"paid int, CHECK ({PRICE} > 0)",
    "computed": f"paid int GENERATED ALWAYS AS ({PRICE}) STORED",
}

DIVISION_BY_ZERO, CHECK_VIOLATION = "22012", "23514"
CORRECTED = {
    "projected 6": [7],
    "projected 7": [-7],
    "filtered 6": [7],
    "filtered 7": [],
    "summed 6": [7],
    "summed 7": [-7],
    "insert checked 6": [7, None],
    "update checked 6": [7, None],
    "insert checked 7": CHECK_VIOLATION,
    "update checked 7": CHECK_VIOLATION,
    "insert computed 6": [7, 7],
    "update computed 6": [7, 7],
    "insert computed 7": [-7, -7],
    "update computed 7": [-7, -7],
}
"""The view ``windowed`` is absent because COALESCE was eager only in storage's evaluator."""


def outcome(store, *statements):
    """Return the values from the last statement, or the SQLSTATE of the first error."""
    try:
        results = [store.sql(each) for each in statements]
        return [None if value is None else float(value) for row in results[-1].rows() for value in row]
    except CrescandoError as error:
        return error.sqlstate


def try_writes(store):
    found = {}
    for table in TABLES:
        store.sql(f"DELETE FROM {table}")
        insert = f"INSERT INTO {table} (id, price, quantity) VALUES"
        read = f"SELECT price, paid FROM {table} WHERE id ="
        for key, row in ROWS.items():
            found[f"insert {table} {key}"] = outcome(store, f"{insert} ({key}, {row})", f"{read} {key}")
            store.sql(f"{insert} ({-key}, 1, 1)")
            update = f"UPDATE {table} SET (price, quantity) = ({row}) WHERE id = {-key}"
            found[f"update {table} {key}"] = outcome(store, update, f"{read} {-key}")
        outcome(store, f"UPDATE {table} SET quantity = quantity - 1")
    found["default"] = outcome(store, "INSERT INTO defaulted (id) VALUES (1) RETURNING paid")
    return found


def outcomes(store):
    found = {}
    for table in TABLES:
        found[f"replayed {table}"] = outcome(store, f"SELECT * FROM {table} ORDER BY id")
    for view in VIEWS:
        for key in ROWS:
            found[f"{view} {key}"] = outcome(store, f"SELECT paid FROM {view} WHERE id = {key}")
    return found | try_writes(store)


def write(store):
    store.sql(f"CREATE TABLE lines ({COLUMNS})")
    for key, row in ROWS.items():
        store.sql(f"INSERT INTO lines VALUES ({key}, {row})")
    for view, query in VIEWS.items():
        store.sql(f"CREATE VIEW {view} AS {query}")
    for table, definition in TABLES.items():
        store.sql(f"CREATE TABLE {table} ({COLUMNS}, {definition})")
    store.sql("CREATE TABLE defaulted (id int, paid int DEFAULT coalesce(7, 12 / 3))")
    try_writes(store)


@pytest.mark.parametrize("fixture", ["crescando", "postgres"])
def test_only_the_errors_of_unneeded_arguments_differ(tmp_path, fixture):
    released = json.loads((FIXTURE / fixture / "outcomes.json").read_text())
    assert all(released[case] == DIVISION_BY_ZERO for case in CORRECTED)
    with crescando.open(shutil.copytree(FIXTURE / fixture / "db", tmp_path / "db")) as store:
        assert outcomes(store) == released | CORRECTED
