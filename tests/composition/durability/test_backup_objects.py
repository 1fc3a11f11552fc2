"""Backups in object storage, against a mock of S3 on loopback."""

import threading
from datetime import timedelta
from uuid import uuid4

import pytest
from moto.server import create_backend_app
from pyarrow import fs
from werkzeug.serving import make_server

import crescando
from crescando.cluster.backups import series
from crescando.cluster.backups.folders import folder_at
from crescando.errors import DiskError
from tests.composition.durability.test_backup_series import fill, restored_totals, totals

SECRET = "very-secret"


class Service:
    """The mock. It refuses the requests for which `refuses` is true of the method and the path."""

    def __init__(self):
        self.refuses = lambda method, path: False
        self._application = create_backend_app("s3")

    def __call__(self, environment, respond):
        if not self.refuses(environment["REQUEST_METHOD"], environment["PATH_INFO"]):
            return self._application(environment, respond)
        respond("403 Forbidden", [("Content-Length", "0")])
        return []


@pytest.fixture(autouse=True)
def _without_instance_metadata(monkeypatch):
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")


@pytest.fixture
def service():
    service = Service()
    server = make_server("127.0.0.1", 0, service, threaded=True)
    thread = threading.Thread(target=server.serve_forever)
    thread.start()
    options = f"region=us-east-1&scheme=http&endpoint_override=127.0.0.1:{server.port}"
    service.url = f"s3://key:{SECRET}@backups/{uuid4().hex}?{options}"
    try:
        fs.FileSystem.from_uri(f"{service.url}&allow_bucket_creation=true")[0].create_dir("backups")
        yield service
    finally:
        server.shutdown()
        thread.join()
        server.server_close()


def unlisted(url):
    listed = {x.rpartition("/")[2] for each in crescando.list_backups(url) for x in each.files["t"]}
    return {x.rpartition("/")[2] for x in folder_at(url).sizes(series.PARTS)} - listed


def test_backups_share_parts_and_expire(service, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with crescando.open() as store:
        fill(store, 50_000)
        full = crescando.backup(store, service.url)
        store.sql("DELETE FROM t WHERE k = 7")
        done = crescando.backup(store, service.url, keep=1)
        assert 0 < done.written_bytes < full.written_bytes / 4
        assert done.files["t"][0].startswith("s3://backups/")
        assert not unlisted(service.url)
        assert restored_totals(service.url) == totals(store)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("refused", [".parquet", "manifest-"])
def test_a_failing_service_damages_no_backup_and_shows_no_secret(service, refused):
    with crescando.open() as store:
        fill(store, 100)
        crescando.backup(store, service.url)
        before = totals(store)
        store.sql("DELETE FROM t WHERE k = 7")
        service.refuses = lambda method, path: method in ("PUT", "POST") and refused in path
        with pytest.raises(DiskError, match="cannot be written") as raised:
            crescando.backup(store, service.url, keep=1)
        assert SECRET not in str(raised.value)
        assert not unlisted(service.url)
        assert restored_totals(service.url) == before


def test_a_malformed_url_shows_no_secret():
    with pytest.raises(DiskError, match="cannot be opened") as raised:
        crescando.list_backups(f"s3://key:{SECRET} @backups/x?region=us-east-1&endpoint_override=127.0.0.1:1")
    assert SECRET not in str(raised.value)


def test_a_backup_in_progress_keeps_its_parts_while_another_expires_theirs(service, monkeypatch):
    with crescando.open() as store, store.subsession() as other:
        fill(store, 50_000)
        crescando.backup(store, service.url)
        store.sql("DELETE FROM t WHERE k = 7")
        expected, publish = totals(store), series.SeriesWriter.publish

        def overtaken(*arguments):
            monkeypatch.setattr(series.SeriesWriter, "publish", publish)
            other.sql("UPDATE t SET n = n + 1")
            crescando.backup(other, service.url, keep=1)
            return publish(*arguments)

        monkeypatch.setattr(series.SeriesWriter, "publish", overtaken)
        done = crescando.backup(store, service.url)
        assert restored_totals(service.url, done.time) == expected
        assert restored_totals(service.url) == totals(store)


def test_the_parts_of_a_dead_writer_are_removed_later(service, monkeypatch):
    with crescando.open() as store:
        fill(store, 100)
        crescando.backup(store, service.url)
        store.sql("DELETE FROM t WHERE k = 7")
        service.refuses = lambda method, path: method == "DELETE" or (method == "PUT" and "manifest-" in path)
        with pytest.raises(DiskError):
            crescando.backup(store, service.url)
        service.refuses = lambda method, path: False
        crescando.backup(store, service.url, keep=1)
        assert unlisted(service.url)
        monkeypatch.setattr(series, "ABANDONED", timedelta())
        crescando.backup(store, service.url)
        assert not unlisted(service.url)
