"""The statements of a recorded session, in phases between which the ring changes."""

from contextlib import ExitStack, contextmanager, suppress
from unittest.mock import patch

from crescando import col
from crescando.client.transactions import write_paths
from crescando.engine import preparing
from crescando.errors import CrescandoError, LoadConflictError

N_ROWS = 60
WORDS = ("", "a", "A", "ab", "ab ", "b", "Zürich", "straße", "日本", "a" * 7, "a" * 8 + "b", "a" * 40, "z%_")

TABLES = """
CREATE TABLE items (id int PRIMARY KEY, name varchar(50), n bigint, price numeric(9,2), x float8, day date);
CREATE TABLE owners (id serial PRIMARY KEY, name text UNIQUE, doc jsonb, tags text[], CHECK (id < 1000));
CREATE TABLE pets (id int PRIMARY KEY, owner int REFERENCES owners ON DELETE CASCADE, name text NOT NULL);
CREATE TABLE notes (body text, n smallint);
CREATE VIEW cheap AS SELECT id FROM items WHERE price < 10
"""

WRITES = """
UPDATE items SET n = n + {n} WHERE id = {id}
UPDATE items SET n = 100 / (id % 7) WHERE id < {id} RETURNING id, n
UPDATE items SET name = name || '{word}' WHERE name >= '{word}' AND id % 3 = 0 RETURNING name
UPDATE items SET name = upper(name), x = x * 1.5 WHERE name BETWEEN 'a' AND '{word}'
UPDATE items SET price = price * {n} WHERE name LIKE 'a%' OR name IN ('{word}', 'b')
UPDATE items SET id = id + 1000 WHERE id = {id}
DELETE FROM items WHERE name < '{word}' AND id % 11 = {n} RETURNING *
INSERT INTO items (id, name) VALUES ({id}, '{word}'), ({id} + 500, NULL)
INSERT INTO items (id, n) VALUES ({id}, {n}) ON CONFLICT (id) DO UPDATE SET n = items.n + excluded.n
INSERT INTO owners (name, doc, tags) VALUES ('{word}', '{{"a": {n}}}', ARRAY['{word}']) RETURNING id
INSERT INTO pets SELECT id + {id}, id, name FROM owners
DELETE FROM owners WHERE id = {n}
INSERT INTO notes SELECT name, id FROM items WHERE id > {id}
UPDATE notes SET n = n * {n} * 100 WHERE body > '{word}'
DELETE FROM notes WHERE n % 5 = {n} % 5
UPDATE items SET name = notes.body FROM notes WHERE notes.n = items.id AND notes.body = '{word}'
SELECT id, name FROM items WHERE name > '{word}' ORDER BY name DESC, id LIMIT 5
"""

TRANSACTIONS = """
BEGIN; SELECT sum(n) FROM items; UPDATE items SET n = {n} WHERE id = {id}; DELETE FROM pets; COMMIT
BEGIN; SELECT * FROM items WHERE id = {id} FOR UPDATE; UPDATE items SET x = {n} WHERE id = {id}; COMMIT
BEGIN; UPDATE items SET n = {n}; UPDATE items SET x = n WHERE id > 9; SELECT sum(x) FROM items; COMMIT
BEGIN; INSERT INTO items (id) SELECT id + 2000 FROM items; DELETE FROM items WHERE id > 2030; COMMIT
BEGIN; CREATE TABLE drafted (id int PRIMARY KEY, s text); INSERT INTO drafted VALUES (1, '{word}'); COMMIT
BEGIN; ALTER TABLE drafted ADD n int DEFAULT {n}; UPDATE drafted SET n = n + 1; COMMIT
BEGIN; CREATE INDEX ON drafted (n); INSERT INTO items (id) VALUES (4000); COMMIT
BEGIN; DROP TABLE drafted; ROLLBACK
UPDATE items SET n = other.id FROM items other WHERE other.id = items.id + 1
ALTER TABLE items ALTER n TYPE numeric(18,1); ALTER TABLE items ALTER n TYPE bigint
ALTER TABLE notes ALTER body SET NOT NULL
ALTER TABLE drafted RENAME TO renamed; CREATE INDEX ON renamed (s); TRUNCATE renamed; DROP TABLE renamed
SELECT setval('owners_id_seq', 500); INSERT INTO owners (name) VALUES ('last')
"""


@contextmanager
def small_limits():
    """Make small writes take the paths of large ones, which use merges, forks and copies in storage."""
    with ExitStack() as stack:
        for name in ("LARGE_ROWS", "INSERTED_ROWS", "OWN_ROWS", "BUFFERED_ROWS"):
            stack.enter_context(patch.object(write_paths, name, N_ROWS // 3))
        stack.enter_context(patch.object(preparing, "LARGE_ROWS", N_ROWS // 3))
        yield


def _items(rng, ids):
    return [
        {"id": each, "name": rng.choice((*WORDS, None)), "n": rng.randrange(-5, 99), "x": rng.random()}
        for each in ids
    ]


def _run(session, rng, lines):
    """Run each line with random constants. A statement may fail because of its data, but not its syntax."""
    for line in lines:
        constants = {"id": rng.randrange(N_ROWS), "n": rng.randrange(1, 9), "word": rng.choice(WORDS)}
        try:
            for statement in line.format(**constants).split("; "):
                session.sql(statement)
        except CrescandoError as error:
            if error.sqlstate[:2] not in ("21", "22", "23"):
                raise
            if session.in_transaction:
                session.sql("ROLLBACK")


def create(session, rng):
    for statement in TABLES.split(";"):
        session.sql(statement)
    items = session.table("items")
    items.insert(_items(rng, range(N_ROWS))).result()
    session.sql("UPDATE items SET price = id / 4.0, day = DATE '2024-02-29' + id")


def write_sql(session, rng):
    lines = WRITES.strip().splitlines()
    _run(session, rng, rng.sample(lines, len(lines)))


def write_directly(session, rng):
    """Submit writes that are not atomic, so that single rows fail, and many of them at once."""
    items = session.table("items")
    feed = items.subscribe("n > 5")
    handles = [
        items.insert(_items(rng, range(N_ROWS - 5, N_ROWS + 5)), returning=["id"]),
        items.upsert(_items(rng, rng.sample(range(2 * N_ROWS), 9)), returning=["name", "price"]),
        items.upsert(_items(rng, range(3))),
        items.update("id < 30", {"n": 100 // (col("id") % 4)}, returning=["id", "n"]),
        items.delete("id % 13 = 0", returning=["name"]),
    ]
    ranged = items.prepare_update("name >= ? AND name < ?", {"n": col("n") + 1}, returning=["id"])
    handles += [ranged(sorted(rng.sample(WORDS, 2))) for _ in range(12)]
    keyed = items.prepare_update("id = ?", {"n": col("n") * 2})
    handles += [keyed([rng.randrange(N_ROWS)]) for _ in range(30)]
    handles.append(session.submit_write_batch([keyed.bind([1]), ranged.bind(["a", "b"])]))
    for handle in handles:
        with suppress(CrescandoError):
            handle.result()
    feed.close()
    items.add_column("extra", "string")
    items.rename_column("extra", "spare")
    items.drop_column("spare")
    session.create_table("scratch", like={"k": [1]}, primary_key="k")
    session.drop_table("scratch")


def transact(session, rng):
    _run(session, rng, TRANSACTIONS.strip().splitlines())


def load(session, rng):
    """Run a load of each kind. The first conflicts with stored rows, and the last is aborted."""
    columns = ["id", "name", "n", "x"]
    kinds = [
        ({}, range(N_ROWS)),
        ({}, range(5000, 5020)),
        ({"rule": "keep"}, range(5010, 5030)),
        ({"rule": "replace"}, range(5020, 5040)),
        ({"write": "upsert", "ignore_nulls": True}, range(40, 80)),
        ({"write": "update"}, range(20, 50)),
        ({"write": "delete", "columns": ["id"]}, range(5005, 5015)),
        ({"replace_where": "id >= 5000"}, range(5000, 5010)),
        ({"write": "overwrite"}, range(N_ROWS)),
    ]
    for epoch, (options, ids) in enumerate(kinds):
        options = {"columns": columns} | options
        begun = session.begin_load("items", job="nightly", epoch=epoch, **options)
        part = session.stage(begun.ticket, 0, 0)
        part.write([{name: row[name] for name in options["columns"]} for row in _items(rng, ids)])
        with suppress(LoadConflictError):
            begun.commit([part.finish()])
    begun = session.begin_load("items", job="abandoned")
    begun.renew()
    begun.abort()
    session.pin("items").close()


PHASES = create, write_sql, write_directly, transact, load
