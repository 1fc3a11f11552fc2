"""The registry of column types."""

import os
import subprocess
import sys
from pathlib import Path

import pyarrow as pa
import pytest

import crescando
from crescando import ColumnDef, DataType, TableSchema
from crescando.catalog.datatypes import TYPES
from crescando.catalog.datatypes.registry import register

HERE, PACKAGE = Path(__file__).parent, Path(crescando.__file__).parent


@pytest.mark.slow
def test_a_new_type_is_one_module(tmp_path):
    copy = tmp_path / "crescando"
    (types := copy / "catalog" / "datatypes").mkdir(parents=True)
    for path in (*PACKAGE.iterdir(), *PACKAGE.glob("catalog/*"), *PACKAGE.glob("catalog/datatypes/*")):
        if path.name not in ("catalog", "datatypes", "__pycache__"):
            (copy / path.relative_to(PACKAGE)).symlink_to(path)
    (types / "examples.py").symlink_to(HERE / "examples.py")
    listing = (types / "__init__.py").read_text().replace("_FAMILIES = (", '_FAMILIES = ("examples", ')
    (types / "__init__.py").unlink()  # It is a link to the original.
    (types / "__init__.py").write_text(listing)
    # The current directory precedes the installed package.
    program = "import crescando, pytest, sys; sys.exit(pytest.main(sys.argv[1:]))"
    command = [sys.executable, "-c", program, "-q", "-p", "no:cacheprovider", str(HERE / "usage.py")]
    environment = {**os.environ, "CRESCANDO_KERNELS": "numpy"}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stdout + done.stderr


def test_every_descriptor_agrees_with_the_store():
    columns = tuple(ColumnDef(kind.name, kind) for kind in TYPES)
    samples = tuple(each.sample for each in TYPES.values())
    with crescando.open() as store:
        table = store.create_table(TableSchema("t", columns, ""))
        table.insert([samples]).result()
        arrow = table.select().to_arrow()
        table.insert(arrow).result()
        assert store.sql("SELECT * FROM t UNION SELECT * FROM t").rows() == [samples]
    # The Arrow type of a vardecimal depends on its values.
    fixed = [kind for kind in TYPES if not kind.value.startswith("vardecimal")]
    assert [arrow[kind.name].type for kind in fixed] == [kind.descriptor.arrow(pa) for kind in fixed]
    assert tuple(arrow.to_pylist()[0].values()) == samples


def test_a_name_is_registered_once():
    with pytest.raises(ValueError, match="already exists"):
        register(DataType.DATE.descriptor)
