"""A history with every catalog feature of format 3.

``python -m tests.composition.durability.shop STORE BACKUP``
writes its fixtures; never regenerate a released one.
"""

import sys

import pytest
from msgspec.structs import replace

import crescando
from crescando.client.alteration.attempts import SchemaChange
from crescando.client.alteration.copies import create_copy, fill
from crescando.client.alteration.definitions import Alteration
from crescando.errors import ConstraintError, RowsRejectedError
from crescando.types import ProcessId
from tests.composition.durability import sample

ODD = "../Order Details/ü\n"

VIEWS = {
    "payroll": "SELECT shop, sum(pay) AS total FROM staff GROUP BY shop",
    "codes": "SELECT shop FROM payroll",
}
BEFORE_CHECKPOINT = [
    "CREATE TABLE gone (k INT AUTO_INCREMENT PRIMARY KEY)",
    "INSERT INTO gone DEFAULT VALUES",
    """CREATE TABLE shops (
        k INT GENERATED ALWAYS AS IDENTITY (START WITH 10 INCREMENT BY 5) CONSTRAINT shop_key PRIMARY KEY,
        code VARCHAR(8) NOT NULL UNIQUE, manager INT)""",
    """CREATE TABLE staff (
        k INT AUTO_INCREMENT PRIMARY KEY,
        shop VARCHAR(8) REFERENCES shops (code) ON DELETE CASCADE ON UPDATE CASCADE,
        pay INT DEFAULT 7 CHECK (pay > 0), note TEXT, UNIQUE (note) NOT ENFORCED)""",
    """ALTER TABLE shops ADD FOREIGN KEY (manager) REFERENCES staff
        ON DELETE SET NULL DEFERRABLE INITIALLY DEFERRED""",
    "CREATE TABLE lines (k INT, n TEXT)",
    "INSERT INTO shops (code) VALUES ('a'), ('b')",
    "INSERT INTO staff (shop, note) VALUES ('a', 'x'), ('b', 'x')",
    "INSERT INTO lines VALUES (1, '5'), (2, '6')",
]
AFTER_CHECKPOINT = [
    "DROP TABLE gone",
    "UPDATE shops SET manager = 1 WHERE code = 'a'",
    "UPDATE shops SET code = 'c' WHERE code = 'b'",
    "ALTER TABLE staff ALTER note SET NOT NULL",
    "ALTER TABLE staff ADD CONSTRAINT raised CHECK (pay > 7) NOT VALID",
    "CREATE INDEX by_pay ON staff (pay DESC) WHERE pay > 1",
    "ALTER TABLE lines ADD PRIMARY KEY (k)",
    "ALTER TABLE lines ALTER n TYPE BIGINT USING CAST(n AS BIGINT)",
    f'ALTER TABLE lines RENAME TO "{ODD}"',
    f'CREATE UNIQUE INDEX one_n ON "{ODD}" (n)',
    f'INSERT INTO "{ODD}" VALUES (3, 7)',
    f'UPDATE "{ODD}" AS o SET n = o.n + 10 * s.k FROM staff AS s WHERE s.k = o.k',
    *(f"CREATE VIEW {name} AS {query}" for name, query in VIEWS.items()),
    "INSERT INTO staff (shop, pay, note) VALUES ('a', 9, 'y')",
    "DELETE FROM staff WHERE k = 3",
]
ROWS = {
    ODD: [(1, 15), (2, 26), (3, 7)],
    "shops": [(10, "a", 1), (15, "c", None)],
    "staff": [(1, "a", 7, "x"), (2, "c", 7, "x")],
}


def write(store):
    for statement in BEFORE_CHECKPOINT:
        store.sql(statement)
    if getattr(store.cluster, "path", None):  # Only an embedded store with a directory.
        store.cluster.checkpoint()
    for statement in AFTER_CHECKPOINT:
        store.sql(statement)


def begin_rewrite(store):
    """Lock a table and fill its hidden copy, as a client does that is about to swap them."""
    change = SchemaChange(store._dispatcher, None, "the rewrite")
    locked = replace(store.table(ODD).schema, locked_by=ProcessId("client", "any"))
    table = change.result(change.backend.ddl.redefine([locked]))[ODD]
    copy = create_copy(change, table, table)
    with change.pin([ODD]) as pinned:
        assert fill(change, pinned, table, Alteration(table, {"n": "-n"}), copy)


def write_unfinished(store):
    write(store)
    begin_rewrite(store)


def definitions(store):
    """Return the catalog without the numbers that differ between stores."""
    return {
        name: replace(
            each,
            id=0,
            first_id=0,
            version=0,
            referenced_by=frozenset(each.referenced_by),
        )
        for name, each in store._dispatcher.backend.catalog.refresh().result().items()
    }


def as_released(entry):
    """Return one of the `definitions` as the fixtures have it.

    Their release stored views as written and without declared types, and enforced no lengths.
    """
    columns = (replace(x, max_length=0, declared="" if entry.view else x.declared) for x in entry.columns)
    return replace(entry, columns=tuple(columns), view=VIEWS.get(entry.name, ""), originals=())


def check(store):
    """Check that the rows are there, that every rule holds and that no key is reused. Changes the rows."""
    assert sample.contents(store) == ROWS
    assert store.sql("SELECT * FROM codes ORDER BY 1").rows() == [("a",), ("c",)]
    for statement, constraint in [
        ("INSERT INTO shops (code) VALUES ('a')", "shops_code_key"),
        ("INSERT INTO staff VALUES (0, 'z', 9, '')", "staff_shop_fkey"),
        ("INSERT INTO staff (k, note) VALUES (0, '')", "raised"),
        ("UPDATE shops SET manager = 9", "shops_manager_fkey"),
        (f'UPDATE "{ODD}" SET n = 1', "one_n"),
    ]:
        with pytest.raises(ConstraintError, match=constraint):
            store.sql(statement)
    with pytest.raises((RowsRejectedError, crescando.errors.StatementError), match="note"):
        store.sql("INSERT INTO staff (k, pay) VALUES (0, 9)")
    assert store.sql("INSERT INTO staff (pay, note) VALUES (8, 'x') RETURNING k").rows() == [(4,)]
    # The refused insert has used 20.
    assert store.sql("INSERT INTO shops (code) VALUES ('d') RETURNING k").rows() == [(25,)]
    store.sql("DELETE FROM shops WHERE code = 'c'")
    assert store.sql("SELECT k FROM staff ORDER BY k").rows() == [(1,), (4,)]
    store.sql(f'INSERT INTO "{ODD}" VALUES (9, 9)')


if __name__ == "__main__":
    sample.write_crashed(sys.argv[1], write_unfinished, storages=2)
    with crescando.open() as source:
        write_unfinished(source)
        crescando.backup(source, sys.argv[2])
