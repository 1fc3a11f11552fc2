"""A logged COALESCE keeps the meaning that it had. Release 0.5.0 wrote the fixture by running this file."""

import shutil
import sys
from contextlib import suppress
from pathlib import Path

import pytest

import crescando
from crescando.errors import RowsRejectedError
from tests.composition.durability import sample

PRICE = "coalesce(price, total / quantity)"


def write(store):
    store.sql("CREATE TABLE lines (id int PRIMARY KEY, price int, total int, quantity int, paid int)")
    store.sql("INSERT INTO lines VALUES (1, 7, 0, 0, 0), (2, NULL, 12, 3, 0), (3, 9, 0, 0, 0)")
    for statement in (
        f"UPDATE lines SET paid = {PRICE} WHERE id > 0",
        f"UPDATE lines SET paid = paid + {PRICE} WHERE id = 1",
        f"DELETE FROM lines WHERE {PRICE} = 9",
    ):
        with suppress(RowsRejectedError):
            store.sql(statement)


def recovered(path, engine):
    with crescando.open(path, engine=engine) as store:
        return store.sql("SELECT id, paid FROM lines ORDER BY id").rows()


@pytest.mark.parametrize("engine", ["scan", "kv"])
def test_an_old_write_rejects_the_same_rows(tmp_path, engine):
    shutil.copytree(Path(__file__).parent / "stores" / "format-7-coalesce", tmp_path / "db")
    assert recovered(tmp_path / "db", engine) == [(1, 0), (2, 4), (3, 0)]


def test_a_new_write_skips_the_same_arguments(tmp_path):
    sample.write_crashed(tmp_path / "db", write)
    assert recovered(tmp_path / "db", "scan") == [(1, 14), (2, 4)]


if __name__ == "__main__":
    sample.write_crashed(sys.argv[1], write)
