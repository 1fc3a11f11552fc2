"""The first start reports each mistake with its fix, changes nothing, and keeps the password secret."""

import os
import subprocess
import sys
import traceback
from contextlib import closing, suppress
from pathlib import Path

import psycopg
import pytest
from crescando_postgres.__main__ import main
from crescando_postgres.follow import Follower, FollowError
from crescando_postgres.follow.connection.driver import Address
from postgres_source import SourceServer
from psycopg.conninfo import conninfo_to_dict

import crescando
from tests.cluster.nodes.clusters import until

SECRET = "hunter2"


def test_each_fix_leads_to_the_next_check(source):
    source.execute("""CREATE ROLE reader LOGIN; CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1);
        ALTER TABLE t ENABLE ROW LEVEL SECURITY; ALTER ROLE reader SET statement_timeout = '5s';
        CREATE TABLE r (id int) PARTITION BY LIST (id);
        CREATE TABLE l PARTITION OF r (PRIMARY KEY (id)) DEFAULT""")
    source.execute("SELECT pg_create_logical_replication_slot('crescando_p', 'pgoutput')")
    url = source.url.replace("bench@", "reader@")
    fixes = {
        "ALTER ROLE ... REPLICATION": "ALTER ROLE reader REPLICATION",
        "CREATE PUBLICATION": "CREATE PUBLICATION p FOR ALL TABLES "
        "WITH (publish = 'insert', publish_via_partition_root)",
        "omits some kinds": "ALTER PUBLICATION p SET (publish = 'insert, update, delete, truncate')",
        "another name with --slot": "SELECT pg_drop_replication_slot('crescando_p')",
        "cannot read table public.t": "GRANT SELECT (id) ON t, r TO reader",
        "BYPASSRLS": "ALTER ROLE reader BYPASSRLS",
        "another replica identity": "ALTER TABLE r ADD PRIMARY KEY (id)",
    }
    with crescando.open() as store:
        for message, fix in fixes.items():
            with pytest.raises(FollowError, match=message):
                Follower(store, url, "p")
            assert not store.schemas()
            source.execute(fix)
        with Follower(store, url, "p") as follower:
            follower.wait(90)
        assert store.sql("SELECT id FROM t").rows() == [(1,)]
        other = url.rpartition("/")[0] + "/postgres"
        with Follower(store, other, "p") as follower, pytest.raises(FollowError, match="another database"):
            follower.wait(90)


@pytest.mark.parametrize("password", ["{}%zz", "x@{}", "{}/x", "1/{}", "{}\udcff", "{}"])
def test_no_error_repeats_a_password_in_the_url(source, password):
    url = source.url.replace("bench@", f"nobody:{password.format(SECRET)}@")
    with crescando.open() as store, pytest.raises(FollowError, match="URL") as raised:
        Follower(store, url, "p")
    assert SECRET not in "".join(traceback.format_exception(raised.value))


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("--follow {}", "needs --publication"),
        ("--publication p", "needs --follow"),
        ("--unfollow {}", "unrecognized"),
        (f"--source-password {SECRET}", "unrecognized"),
        ("--db {}", "give a PostgreSQL URL to --follow"),
        ("--unfollow --publication p", "no data directory"),
    ],
)
def test_misplaced_options(arguments, message, tmp_path, capsys):
    given = arguments.format(f"postgresql://u:{SECRET}@source.invalid/d").split()
    with suppress(SystemExit):
        assert main(["--db", str(tmp_path / "data"), *given]) == 1
    output = capsys.readouterr().err
    assert message in output
    assert SECRET not in output
    assert not list(tmp_path.iterdir())


@pytest.mark.full
def test_a_slot_whose_log_was_discarded():
    with (
        closing(SourceServer(max_slot_wal_keep_size="0")) as server,
        server.database() as source,
        crescando.open() as store,
    ):
        source.execute("CREATE TABLE t (n int); CREATE PUBLICATION p FOR TABLE t")
        with Follower(store, source.url, "p") as follower:
            follower.wait(90)
        for _ in range(3):
            source.execute("INSERT INTO t VALUES (1); SELECT pg_switch_wal(); CHECKPOINT")
        with Follower(store, source.url, "p") as follower, pytest.raises(FollowError, match="discarded"):
            follower.wait(90)
        with Follower(store, source.url, "p", recopy=True) as follower:
            follower.wait(90)
        assert store.sql("SELECT count(*) FROM t").rows() == [(3,)]


@pytest.mark.full
def test_a_wrong_wal_level():
    with (
        closing(SourceServer(wal_level="replica")) as server,
        server.database() as source,
        crescando.open() as store,
        pytest.raises(FollowError, match="ALTER SYSTEM SET wal_level = logical"),
    ):
        Follower(store, source.url, "p")


@pytest.mark.full
def test_the_command_follows_with_a_password_and_a_progress_bar(source, tmp_path, capsys, monkeypatch):
    source.execute(f"""CREATE ROLE guarded LOGIN SUPERUSER PASSWORD '{SECRET}';
        CREATE TABLE t AS SELECT generate_series(1, 5000) n; CREATE PUBLICATION p FOR TABLE t""")
    rules = Path(source.execute("SHOW hba_file")[0][0])
    rules.write_text("host all guarded 127.0.0.1/32 scram-sha-256\n" + rules.read_text())
    source.execute("SELECT pg_reload_conf()")
    (tmp_path / "password").write_text(SECRET + "\n")
    arguments = ["--db", str(tmp_path / "data"), "--listen", "127.0.0.1:0", "--publication", "p"]
    arguments += ["--follow", source.url.replace("bench@", "guarded@")]
    command = [sys.executable, "-m", "crescando_postgres", *arguments]
    refused = subprocess.run(command, capture_output=True, text=True, timeout=90, check=False)
    assert (refused.returncode, refused.stderr.count("\n")) == (1, 1)
    assert "--source-password-file" in refused.stderr

    def count():
        with suppress(psycopg.errors.CannotConnectNow), psycopg.connect(url) as connection:
            return connection.execute("SELECT count(*) FROM t").fetchone() == (5000,)

    screen, terminal = os.openpty()
    command += ["--source-password-file", tmp_path / "password"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=terminal, text=True) as process:
        try:
            url = process.stdout.readline().split()[-1]
            until(count, "the copy is complete")
        finally:
            process.terminate()
    os.close(terminal)
    shown = b""
    with suppress(OSError), open(screen, "rb", 0) as file:
        for line in file:
            shown += line
    assert process.returncode == 0
    assert b"5,000 rows" in shown
    stored = b"".join(each.read_bytes() for each in (tmp_path / "data").rglob("*") if each.is_file())
    assert SECRET.encode() not in shown + stored

    monkeypatch.setenv("CRESCANDO_SOURCE_PASSWORD", SECRET)
    assert main([*arguments, "--unfollow"]) == 0
    assert "no longer following" in capsys.readouterr().out
    assert source.execute("SELECT * FROM pg_replication_slots") == []


@pytest.mark.parametrize(
    "form",
    ["{url}&password={}", "{url}?user=bench?password={}", "{pairs} user= password={}", "{pairs};Password={}"],
)
def test_no_error_repeats_a_password_that_lands_in_another_parameter(source, form):
    pairs = "host={host} port={port} user={user} dbname={dbname}".format(**conninfo_to_dict(source.url))
    with crescando.open() as store, pytest.raises(FollowError, match="URL") as raised:
        Follower(store, form.format(SECRET, url=source.url, pairs=pairs), "p")
    assert SECRET not in str(raised.value)


def test_a_password_is_not_taken_for_the_host():
    with pytest.raises(FollowError, match="URL is invalid"):
        Address(f"postgresql://127.0.0.1:1?password=x@{SECRET}", None)
    assert Address("postgresql://127.0.0.1:1/d?password=x@y", None).parameters["password"] == "x@y"


def test_unfollow_on_a_served_directory(tmp_path, capsys):
    with crescando.open(tmp_path):
        assert main(["--db", str(tmp_path), "--unfollow", "--publication", "p"]) == 1
    assert capsys.readouterr().err.endswith("is in use; stop its server before --unfollow\n")
