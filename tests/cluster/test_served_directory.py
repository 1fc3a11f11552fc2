"""Access to a running store through its data directory."""

import datetime
import os
import shutil

import pytest

import crescando
from crescando import certificates
from crescando.errors import CredentialsError, DiskError, SessionRefusedError, SpecError
from crescando.tools.cli.main import main


@pytest.fixture
def path(tmp_path):
    return tmp_path / "data"


@pytest.fixture
def store(path):
    with crescando.open(path) as opened:
        opened.sql("CREATE TABLE t (k INT PRIMARY KEY)")
        opened.sql("INSERT INTO t VALUES (1)")
        yield opened


def test_the_credentials_are_private_long_lived_and_removed(store, path):
    previous = os.umask(0)
    try:
        store.serve()
        store.cluster.start_storage()  # Reissues the store's certificate.
    finally:
        os.umask(previous)
    access = path / "access"

    assert {each.stat().st_mode & 0o77 for each in (access, *access.iterdir())} == {0}
    expiry = min(certificates.check(each).expires for each in certificates.node_files(access))
    assert expiry.year > datetime.datetime.now(datetime.UTC).year + 50
    with pytest.raises(SpecError, match="already serving"):
        store.serve()
    with pytest.raises(DiskError, match="in use"):
        crescando.open(path)
    with crescando.connect(path) as client:
        assert client.table("t").count() == 1
    store.close()
    assert not access.exists()


def test_a_copy_does_not_lead_to_the_original(store, path, tmp_path):
    store.serve()
    copy = shutil.copytree(path, tmp_path / "copy")
    certificate = shutil.copy(copy / "access/client.pem", tmp_path)

    assert main(["sql", "--db", str(copy), "INSERT INTO t VALUES (2)"]) == 0
    assert store.table("t").count() == 1
    store.close()
    with crescando.open(path) as again, pytest.raises(SessionRefusedError):
        crescando.connect(again.serve(), tls=certificate)


def test_a_client_and_its_feed_survive_a_restart(store, path):
    store.serve()
    with crescando.connect(path) as client, client.table("t").subscribe() as feed:
        assert feed.poll(30).upserts.rows() == [(1,)]
        store.close()
        with crescando.open(path, storages=3, replication=2) as again:
            again.sql("INSERT INTO t VALUES (2)")
            again.serve()
            assert (2,) in feed.poll(30).upserts.rows()
            client.sql("INSERT INTO t VALUES (3)")
            assert again.table("t").count() == 3
            feed.close()
            client.close()


def test_a_failure_to_publish_leaves_nothing(store, path, monkeypatch):
    def write(file, data, write_private=certificates.write_private):
        if file.stem == "url":
            raise CredentialsError(str(file), "the disk is full")
        write_private(file, data)

    with monkeypatch.context() as patch:
        patch.setattr(certificates, "write_private", write)
        with pytest.raises(CredentialsError, match="full"):
            store.serve()
    assert not (path / "access").exists()
    store.serve()
    with crescando.connect(path) as client:
        assert client.table("t").count() == 1


def test_mistakes_name_their_fix(store, path, monkeypatch):
    for target in (path, path / "missing", path / "store.json"):
        with pytest.raises(SpecError, match="no running store serves the directory"):
            crescando.connect(target)
    with crescando.open() as temporary, pytest.raises(SpecError, match="needs certificates"):
        temporary.serve()
    with pytest.raises(SpecError, match="needs tls"):
        crescando.connect(store.serve())
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    with pytest.raises(CredentialsError, match="run this as the user"):
        crescando.connect(path)
