"""A remote client starts an insert's lookups together. An embedded store does not, and is the oracle."""

import random
from contextlib import ExitStack

import pytest

import crescando
from crescando.certificates import Authority
from crescando.errors import CrescandoError
from tests.scale import scaled

SCHEMA = (
    "CREATE TABLE owners (id INT PRIMARY KEY, n INT)",
    "CREATE TABLE items (id SERIAL PRIMARY KEY, code INT UNIQUE, owner INT REFERENCES owners, "
    "parent INT REFERENCES items, n INT)",
    "CREATE TABLE links (owner INT REFERENCES owners DEFERRABLE INITIALLY DEFERRED, "
    "item INT REFERENCES items DEFERRABLE INITIALLY DEFERRED)",
    "INSERT INTO owners VALUES " + ", ".join(f"({n}, 0)" for n in range(8)),
)
CODE, OWNER, ITEM = range(30), [*range(9), None], [None, None, 1, 2, 5]
STATEMENTS = [
    ("INSERT INTO items (code, owner, parent) VALUES (?, ?, ?) RETURNING id", CODE, OWNER, ITEM),
    ("INSERT INTO items (code, owner) VALUES (?, ?), (?, ?) RETURNING id", CODE, OWNER, CODE, OWNER),
    ("INSERT INTO items (code, owner) VALUES (?, ?) ON CONFLICT DO NOTHING RETURNING id", CODE, OWNER),
    ("INSERT INTO items (code, n) VALUES (?, 0) ON CONFLICT (code) DO UPDATE SET n = 7 RETURNING id", CODE),
    ("INSERT INTO links VALUES (?, ?)", OWNER, ITEM),
    ("INSERT INTO owners VALUES (?, 0)", range(12)),
    ("UPDATE items SET code = ? WHERE code = ? RETURNING id", CODE, CODE),
    ("DELETE FROM items WHERE code = ? RETURNING id", CODE),
    ("DELETE FROM owners WHERE id = ? RETURNING id", range(9)),
]


@pytest.fixture
def stores(tmp_path):
    """Two clients of one store, and another store."""
    Authority.create(tmp_path).issue("client/app")
    with ExitStack() as stack:
        url = stack.enter_context(crescando.open()).serve(tls=tmp_path)
        found = [
            *(
                stack.enter_context(crescando.connect(url, tls=tmp_path, atomic_statements=True))
                for _ in "ab"
            ),
            stack.enter_context(crescando.open(atomic_statements=True)),
        ]
        for statement in SCHEMA:
            found[0].sql(statement)
            found[2].sql(statement)
        yield found


def outcome(store, text, values=()):
    try:
        result = store.sql(text, values)
    except CrescandoError as error:
        return type(error), str(error)
    return result.rows() if "RETURNING" in text or "SELECT" in text else None


@pytest.mark.parametrize("seed", range(scaled(2, 40)))
def test_transactions_agree_with_an_embedded_store(stores, seed):
    rng, (remote, _, embedded) = random.Random(seed), stores
    for _ in range(40):
        script = [(text, [rng.choice(x) for x in domains]) for text, *domains in rng.choices(STATEMENTS, k=4)]
        for each in ("BEGIN",), *script, ("COMMIT",), ("SELECT * FROM items ORDER BY id",):
            assert outcome(remote, *each) == outcome(embedded, *each), (each, script)


def test_lookup_of_a_mispredicted_key_is_discarded(stores):
    ours, other, _ = stores
    ours.sql("INSERT INTO items (code) VALUES (1)")
    with other.begin() as theirs, ours.begin(isolation="read committed") as tx:
        [(taken,)] = theirs.sql("INSERT INTO items (code) VALUES (2) RETURNING id").rows()
        assert tx.sql("INSERT INTO items (code) VALUES (3) RETURNING id").rows() != [(taken,)]
        theirs.commit()
        assert tx.sql("UPDATE items SET n = 1 WHERE id = ?", [taken]).affected == 1
