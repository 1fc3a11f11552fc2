"""A wrong lookup of a system program would skip tests silently."""

import pytest

from tests import system


@pytest.fixture(autouse=True)
def no_programs(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(system, "POSTGRES_VERSIONS", tmp_path)


def test_only_a_missing_program_skips_and_names_its_package(tmp_path):
    (tmp_path / "ip").touch(0o755)
    assert system.needs("ip").args == (False,)
    assert system.needs("ip", "psql").args == (True,)
    with pytest.raises(pytest.skip.Exception, match=r"^needs psql: .* package postgresql-client$"):
        system.require("ip", "psql")


def test_a_wrapper_counts_only_with_its_program(tmp_path):
    (tmp_path / "pg_wrapper").touch(0o755)
    (tmp_path / "pgbench").symlink_to("pg_wrapper")
    assert system.missing("pgbench")
    (tmp_path / "15" / "bin").mkdir(parents=True)
    (tmp_path / "15" / "bin" / "pgbench").touch(0o755)
    assert not system.missing("pgbench")
