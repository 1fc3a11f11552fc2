"""A URL is never taken for a local path."""

from pathlib import Path

import pytest

import crescando
from crescando import dbapi
from crescando.errors import CrescandoError
from crescando.tools.cli.main import main

URLS = (
    Path("s3://backups/monday"),
    "mock://monday",
    Path("ftp://127.0.0.1:1/monday"),
    "dbfs:/monday",
    "zip::file:///monday",
)


@pytest.mark.parametrize("url", URLS)
def test_a_url_creates_no_folder(url, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with crescando.open() as store:
        store.sql("CREATE TABLE orders AS SELECT 1 AS id")
        for call in crescando.backup, crescando.restore:
            with pytest.raises(CrescandoError, match="is a URL"):
                call(store, url)
    with pytest.raises(CrescandoError, match="URL"):
        crescando.open(url)
    with pytest.raises(dbapi.Error):
        dbapi.connect(url)
    assert main(["sql", "--db", str(url), "CREATE TABLE t (a int)"]) != 0
    assert list(tmp_path.iterdir()) == []


def test_a_name_with_a_colon_is_a_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with crescando.open() as store:
        store.sql("CREATE TABLE orders AS SELECT 1 AS id")
        assert crescando.backup(store, "monday-02:00/full").rows == {"orders": 1}
