import pytest

import crescando
from crescando.errors import FileError


@pytest.fixture(scope="module")
def shared():
    with crescando.open(storages=2, timeout_s=60) as store:
        yield store


@pytest.fixture
def store(shared):
    yield shared
    for name in shared.tables():
        shared.drop_table(name)


@pytest.fixture
def small_blocks(monkeypatch):
    monkeypatch.setattr("crescando.files.source.BLOCK_BYTES", 61)


class Files:
    """Loads strings or bytes into table t."""

    def __init__(self, store, folder):
        self.store, self.folder = store, folder

    def load(self, content, name="in.csv", **options):
        path = self.folder / name
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        return crescando.load_file(self.store, path, "t", **options)

    def rows(self):
        table = self.store.table("t")
        return table.select(order_by=[table.schema.column_names[0]]).rows()

    def error(self, content, name="in.csv", **options):
        """Return the error of a load, after checking that it changed nothing."""
        before = self.store.tables() and self.rows()
        with pytest.raises(FileError) as raised:
            self.load(content, name, **options)
        assert (self.store.tables() and self.rows()) == before
        return raised.value


@pytest.fixture
def files(store, tmp_path):
    return Files(store, tmp_path)
