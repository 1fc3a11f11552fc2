"""The conversions of old formats are loaded only for those. The tests of the fixtures check their results."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from crescando.composition.durability.format import VERSION

PROGRAM = """
import sys, crescando
crescando.open(sys.argv[1]).close()
print("crescando.composition.durability.upgrade" in sys.modules)
"""


@pytest.mark.parametrize(("disk_format", "is_loaded"), [(7, True), (VERSION, False)])
def test_only_an_old_format_loads_the_conversions(tmp_path, disk_format, is_loaded):
    shutil.copytree(Path(__file__).parent / "stores" / f"format-{disk_format}", tmp_path / "db")
    command = [sys.executable, "-c", PROGRAM, tmp_path / "db"]
    assert subprocess.run(command, capture_output=True, text=True, check=True).stdout == f"{is_loaded}\n"
