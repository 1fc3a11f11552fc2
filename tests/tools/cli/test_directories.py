"""Commands beside programs, other users, full disks and containers."""

import os
import stat
from functools import partial

import pytest

import crescando
from crescando.cluster.commands import open_directory
from crescando.errors import DiskError, SpecError
from crescando.tools.cli.main import main
from tests.composition.durability.test_space import on_volume, output_of, python, unshared

OWNER, OTHER = 65_534, 65_533
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


@pytest.fixture
def path(tmp_path):
    with crescando.open(tmp_path / "data") as store:
        store.sql("CREATE TABLE t AS SELECT 1 AS n")
        store.sql("CREATE SEQUENCE s")
    return tmp_path / "data"


def run(path, *arguments):
    assert main([*map(str, arguments), "--db", str(path)]) == 0


def entries_of(path):
    return [path, *path.rglob("*")]


def test_commands_that_read_write_nothing(path, tmp_path):
    before = {each: each.stat().st_ctime_ns for each in entries_of(path)}
    with crescando.open(path, read_only=True):
        run(path, "sql", "SELECT * FROM t", ".tables")
        run(path, "backup", tmp_path / "backup")
        run(path, "export", "--table", "t", tmp_path / "t.csv")
    assert {each: each.stat().st_ctime_ns for each in entries_of(path)} == before


def test_a_query_with_an_effect_opens_the_store_for_writing(path, capsys):
    for _ in range(2):
        run(path, "sql", "--csv", "SELECT 7 AS a", "SELECT nextval('s') AS b")
    assert "".join(capsys.readouterr().out.split()) == "a7b1a7b2"


@pytest.mark.parametrize("only_reads", [False, True])
def test_a_program_with_other_settings_opens_beside_a_command(path, only_reads):
    with (
        open_directory(str(path), only_reads=only_reads) as command,
        crescando.open(path, shared=True, sync="os") as store,
    ):
        store.sql("INSERT INTO t VALUES (2)")
        assert command.table("t").count() == (1 if only_reads else 2)
        command.close()
        assert store.table("t").count() == 2


def test_a_command_outlasts_the_programs(path):
    with crescando.open(path, shared=True, sync="os") as store, open_directory(str(path)) as command:
        store.close()
        assert command.sql("INSERT INTO t VALUES (2)").affected == 1


@pytest.mark.parametrize("is_shared", [False, True])
def test_a_backup_works_on_a_full_disk(tmp_path, is_shared):
    code = f"""
import contextlib
from crescando.tools.cli.main import main
store = crescando.open(path, shared={is_shared})
store.sql("CREATE TABLE t AS SELECT 1 AS n")
{is_shared} or store.close()
with contextlib.suppress(OSError), open(path + ".filler", "wb") as file:
    file.write(bytes(8 << 20))
main(["backup", {str(tmp_path / "backup")!r}, "--db", path])
"""
    (tmp_path / "volume").mkdir()
    assert on_volume(tmp_path / "volume", 4, code).startswith("t: 1 row")


@needs_root
@pytest.mark.parametrize("opened", [crescando.open, partial(crescando.open, shared=True), open_directory])
def test_root_leaves_every_file_to_the_owner(path, opened):
    for each in entries_of(path):
        os.chown(each, OWNER, OWNER)
    with opened(str(path)) as store:
        store.sql("INSERT INTO t VALUES (2)")
        store.sql("VACUUM")
        if opened is crescando.open:
            store.serve()
        run(path, "sql", "INSERT INTO t VALUES (3)")
        assert {(each.stat().st_uid, each.stat().st_gid) for each in entries_of(path)} == {(OWNER, OWNER)}


@needs_root
def test_another_user_is_refused(path, monkeypatch):
    for each in entries_of(path):
        os.chown(each, OWNER, OWNER)
    monkeypatch.setattr(os, "geteuid", lambda: OWNER - 1)
    with pytest.raises(DiskError, match=f"belongs to UID {OWNER}"):
        crescando.open(path)


@needs_root
@pytest.mark.parametrize("opened", [crescando.open, partial(crescando.open, shared=True), open_directory])
@pytest.mark.parametrize(
    ("mode", "directory_owner", "store_owner"),
    [(0o3770, 0, OWNER), (0o1777, 0, OWNER), (0o1777, 0, 0), (0o3770, OWNER, OWNER), (0o3770, OTHER, OWNER)],
)
def test_a_sticky_directory_refuses_another_user(
    path, monkeypatch, opened, mode, directory_owner, store_owner
):
    for each in entries_of(path):
        os.chown(each, store_owner, os.getegid())
    os.chown(path, directory_owner, -1)
    path.chmod(mode)
    before = entries_of(path)

    monkeypatch.setattr(os, "geteuid", lambda: OTHER)
    with pytest.raises(DiskError, match=f"belongs to UID {store_owner} and has the sticky bit"):
        opened(str(path))

    assert entries_of(path) == before


@needs_root
def test_root_leaves_a_store_in_a_sticky_directory_to_its_user(path):
    for each in path.rglob("*"):
        os.chown(each, OWNER, OWNER)
    path.chmod(0o1777)
    run(path, "sql", "INSERT INTO t VALUES (2)")
    assert {each.stat().st_uid for each in path.rglob("*")} == {OWNER}


@pytest.mark.parametrize("mode", [0o700, 0o750, 0o755])
def test_files_keep_their_permissions(path, mode):
    for each in entries_of(path):
        each.chmod(mode if each.is_dir() else mode & 0o666)
    run(path, "sql", "INSERT INTO t VALUES (2)")
    assert {stat.S_IMODE(each.stat().st_mode) for each in entries_of(path)} == {mode, mode & 0o666}


def test_an_ordinary_directory_does_not_publish_the_rows(path):
    path.chmod(0o755)
    crescando.open(path).close()
    assert [each.stat().st_mode & stat.S_IRWXO for each in path.glob("generation-*")] == [0]


def test_another_container_learns_why_it_cannot_share(path):
    code = "try:\n    crescando.open(path, shared=True)\nexcept Exception as error:\n    print(error)"
    with crescando.open(path, shared=True):
        assert "share its network namespace" in output_of([*unshared("-n"), *python(code, path)])


@needs_root
def test_root_leaves_a_store_to_its_user_in_the_volume_of_another(path):
    for each in entries_of(path):
        os.chown(each, OWNER, OWNER)
    os.chown(path, OWNER - 1, OWNER - 1)
    path.chmod(0o777)
    run(path, "sql", "INSERT INTO t VALUES (2)")
    assert {each.stat().st_uid for each in path.rglob("*")} == {OWNER}


def test_a_group_can_remove_what_a_killed_member_has_served(path):
    path.chmod(0o2770)
    with crescando.open(path, shared=True):
        modes = [stat.S_IMODE((path / "access" / x).stat().st_mode) for x in ("", "url", "client.pem")]
    assert modes == [0o2770, 0o640, 0o600]


def test_another_transport_is_reported_at_once(path):
    pytest.importorskip("crescando_unix")
    with crescando.open(path, shared=True, transport="unix"), pytest.raises(SpecError, match="'unix'"):
        open_directory(str(path))


def test_a_refused_command_leaves_a_backup_unchanged(path, tmp_path):
    run(path, "backup", backup := tmp_path / "backup")
    before = entries_of(backup)
    assert main(["sql", "--db", str(backup), "INSERT INTO t VALUES (2)"]) != 0
    assert entries_of(backup) == before
