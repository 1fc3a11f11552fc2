"""A stored directory with every type in its checkpoint and in its log. Running the module writes one."""

import shutil
import sys
from pathlib import Path

import crescando
from tests.catalog.datatypes.values import fill, stored
from tests.composition.durability import sample


def write(store):
    fill(store, "checkpointed", is_extreme=True)
    store.cluster.checkpoint()
    fill(store, "logged", is_extreme=True)


def test_the_stored_forms_are_unchanged(tmp_path):
    shutil.copytree(Path(__file__).parent / "stores" / "format-4-types", tmp_path / "db")
    with crescando.open(tmp_path / "db") as store:
        current = stored(fill(store, "current", is_extreme=True))
        for name in ("checkpointed", "logged"):
            found = stored(store.table(name))
            assert found == {column: current[column] for column in found}


if __name__ == "__main__":
    sample.write_crashed(sys.argv[1], write)
