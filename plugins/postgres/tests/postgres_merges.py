"""Generates the writes that become merges when they are large, on related tables with random constraints.

PostgreSQL checks rows one at a time, in an order of its own. So that the outcome does not depend on that, new
keys come from unused ranges, and a statement has at most one kind of faulty row.
"""

from itertools import count
from random import Random

N_ITEMS = 60

TABLES = "notes", "parts", "items", "groups", "bag"

_ACTIONS = "CASCADE", "CASCADE", "SET NULL", "NO ACTION", "SET DEFAULT"

_FILTERS = (
    "true",
    "items.n % 3 = 0",
    "items.n > 20",
    "items.name LIKE '%1%'",
    "items.grp IS NOT NULL AND items.n % 2 = 1",
    "false",
)

_RETURNING = "", "", " RETURNING items.*", " RETURNING items.id, items.n * 2, upper(items.name)"


class Scenario:
    """The definitions and rows of one seed, and any number of statements on them.

    Some of its tables have no primary key. Those that no other references then have each row twice.
    """

    def __init__(self, seed):
        self._random = random = Random(seed)
        self._fresh = count(10_000, 10_000)
        self._key = random.choice(["int", "bigint", "text"])
        self._has_unique_code = random.random() < 0.7
        self._has_unique_name = random.random() < 0.3
        self._keyless = [(), ("notes", "items"), ("notes", "parts", "items", "groups")][seed % 3]

    def _as_key(self, number):
        return f"({number})::{self._key}"

    def definitions(self, *, in_transactions=False):
        """PostgreSQL checks an unchanged reference again if its transaction has already written the row.

        Within one table, that can precede the cascade and fail, depending on the order of the rows.
        """
        random, key = self._random, self._key

        def references(table, column="id"):
            if random.random() < 0.25:
                return ""
            actions = f"ON DELETE {random.choice(_ACTIONS)} ON UPDATE {random.choice(_ACTIONS)}"
            return f"REFERENCES {table} ({column}) {actions}"

        def references_without_deletes(table):
            """Return a second key on some rows, whose outcome does not depend on the order of the actions."""
            on_update = random.choice(["CASCADE", "CASCADE", "SET NULL", ""])
            return on_update and f"REFERENCES {table} (id) ON DELETE SET NULL ON UPDATE {on_update}"

        def key_of(table):
            return "UNIQUE" if table in self._keyless else "PRIMARY KEY"

        yield f"DROP TABLE IF EXISTS news, {', '.join(TABLES)} CASCADE"
        yield f"CREATE TABLE groups (id int {key_of('groups')}, label text)"
        yield f"""CREATE TABLE items (
            id {key} {key_of("items")}, code int {"UNIQUE" if self._has_unique_code else ""},
            n int NOT NULL DEFAULT 7 CHECK (n >= 0), twice bigint GENERATED ALWAYS AS (2 * n::bigint) STORED,
            price numeric(8, 2) DEFAULT 1.5, name varchar(30), grp int {references("groups")},
            boss {key} {references_without_deletes("items")})"""
        if self._has_unique_name:
            yield "CREATE UNIQUE INDEX ON items (lower(name)) WHERE code > 10"
        yield f"""CREATE TABLE parts (id int {key_of("parts")}, item {key} DEFAULT '1' {references("items")},
            spare {key} {references_without_deletes("items")})"""
        note_key, copies = ("", (0, 0, 1)) if "notes" in self._keyless else ("PRIMARY KEY", (0, 1))
        yield f"CREATE TABLE notes (id int {note_key}, part int {references('parts')}, body text)"
        yield "CREATE TABLE bag (n int, m int DEFAULT 4, label varchar(8), price numeric(6, 2))"
        yield f"CREATE TABLE news (id {key}, code int, n int, name text)"
        series = f"FROM generate_series(1, {N_ITEMS}) AS i"
        yield "INSERT INTO groups SELECT i, 'group ' || i FROM generate_series(0, 9) AS i"
        yield f"""INSERT INTO items (id, code, n, name, grp)
            SELECT {self._as_key("i")}, nullif(i, 5), i, 'Item ' || nullif(i, 9), nullif(i % 8, 3) {series}"""
        yield f"INSERT INTO parts SELECT i, {self._as_key('nullif(i / 2 + 1, 4)')} {series} WHERE i % 5 > 1"
        if not in_transactions:
            yield f"UPDATE items SET boss = {self._as_key('nullif(n / 3, 0)')}"
        yield f"UPDATE parts SET spare = {self._as_key('nullif(id / 2 + id % 2, 9)')}"
        yield f"INSERT INTO notes SELECT 2 * id + i, id, 'note' FROM parts, unnest(ARRAY{list(copies)}) AS i"
        yield """INSERT INTO bag SELECT nullif(i % 10, 7), nullif(i % 4, 0), nullif('b' || i % 2, 'b0')
            FROM generate_series(1, 50) AS i"""
        yield f"""INSERT INTO news SELECT {self._as_key("2 * i")},
            nullif(2 * i, 8), i % 30, 'News ' || i {series}"""

    def statement(self):
        kinds = self._joined_update, self._update, self._delete, self._upsert, self._upsert, self._on_groups
        return self._random.choice([*kinds, self._change_of_bag, self._change_of_bag])()

    def _change_of_bag(self):
        """Return a write to the table without any key, which has equal rows and NULL in every column."""
        random = self._random
        source, test = random.choice(
            [
                ("news", "news.n = bag.n"),
                ("bag AS o", "o.m = bag.n AND o.label IS NULL"),
                ("groups", "groups.id > bag.m + 5"),
                ("groups, news", "groups.id = bag.m AND news.n = groups.id + bag.n"),
                ("", "bag.n IN (SELECT n FROM news WHERE n % 3 > 0)"),
                ("", "NOT EXISTS (SELECT FROM bag AS o WHERE o.n = bag.m + 6)"),
                ("", "bag.m IS DISTINCT FROM 2"),
            ]
        )
        returning = random.choice(["", " RETURNING bag.*", " RETURNING bag.m + 1"])
        if random.random() < 0.2:
            rare = f"bag.n = {random.randrange(10)}"
            return f"DELETE FROM bag {source and f'USING {source}'} WHERE {test} AND {rare}{returning}"
        assignments = random.choice(
            [
                "n = (bag.n + 3) % 10",
                "m = DEFAULT, label = 'c' || bag.n",
                "price = (SELECT count(*) FROM bag AS x WHERE x.n = bag.n) / 8.0",
                "(m, label) = (SELECT min(id), 'least' FROM groups WHERE id >= bag.n)",
                "price = 10 / (bag.n - 3)",
            ]
        )
        return f"UPDATE bag SET {assignments} {source and f'FROM {source}'} WHERE {test}{returning}"

    def _assignments(self, other):
        """Return a SET list. `other` is an integer from another table."""
        random, fresh = self._random, next(self._fresh)
        safe = {
            "n": random.choice([f"items.n + {other}", "DEFAULT", "items.n / 2"]),
            "name": random.choice([f"{fresh} || '-' || items.id", "NULL"]),
            "code": f"{fresh} + items.id::int % 10000",
            "grp": random.choice([f"{other} % 2", "NULL"]),
            "price": f"items.price + {other} / 8.0",
            "id": self._as_key(f"{fresh} + items.id::int % 10000"),
        }
        chosen = {name: safe[name] for name in random.sample(sorted(safe), random.randint(1, 3))}
        faults = [
            {"n": "items.n - 30"},
            {"n": "nullif(items.n, 12)"},
            {"n": "120 / (items.n - 12) + 200"},
            {"name": "repeat('x', items.n % 35) || ''" if not self._has_unique_name else "'same'"},
            {"code": f"{fresh} + items.n / 2"},
            {"grp": "items.n"},
            {"price": "items.n * 20000"},
            {"id": self._as_key(f"{fresh} + items.n / 2")},
        ]
        chosen = random.choice(faults) if random.random() < 0.25 else chosen
        return ", ".join(f"{name} = {value}" for name, value in chosen.items())

    def _tail(self):
        return f"{self._random.choice(_FILTERS)}{self._random.choice(_RETURNING)}"

    def _joined_update(self):
        source, test, other = self._random.choice(
            [
                ("news", "news.id = items.id", "news.n"),
                ("groups", "groups.id = items.grp", "groups.id"),
                ("parts", "parts.item = items.id", "1"),
                ("(SELECT n, count(*)::int AS c FROM news GROUP BY n) AS s", "s.n = items.n", "s.c"),
                ("items AS o", "o.id = items.id", "o.n"),
            ]
        )
        tail = self._tail()
        foreign = f", {other}" if "RETURNING" in tail else ""
        return f"UPDATE items SET {self._assignments(other)} FROM {source} WHERE {test} AND {tail}{foreign}"

    def _subquery_test(self):
        return self._random.choice(
            [
                "true",
                "items.id IN (SELECT id FROM news)",
                "items.n NOT IN (SELECT n FROM news WHERE n < 15)",
                "EXISTS (SELECT FROM parts WHERE parts.item = items.id)",
                "items.n < (SELECT max(news.n) FROM news WHERE news.code > items.code)",
            ]
        )

    def _update(self):
        other = self._random.choice(["3", "(SELECT count(*)::int FROM parts WHERE parts.item = items.id)"])
        return f"UPDATE items SET {self._assignments(other)} WHERE {self._subquery_test()} AND {self._tail()}"

    def _delete(self):
        rare = f"items.n % 7 = {self._random.randrange(7)}"
        if self._random.random() < 0.5:
            return f"DELETE FROM items WHERE {self._subquery_test()} AND {rare} AND {self._tail()}"
        return f"DELETE FROM items USING news WHERE news.n = items.n AND {rare} AND {self._tail()}"

    def _on_groups(self):
        group = self._random.randrange(2, 10)
        if self._random.random() < 0.5:
            return f"DELETE FROM groups WHERE id BETWEEN {group} AND {group} RETURNING label"
        return f"UPDATE groups SET id = id + {next(self._fresh)} WHERE id >= {group}"

    def _upsert(self):
        random, fresh = self._random, next(self._fresh)
        target = random.choice(["id", "id", "code"] if self._has_unique_code else ["id"])
        action = random.choice(["UPDATE", "UPDATE", "NOTHING", "NOTHING anywhere", ""])
        step = random.choice([1, 1, 1, 2]) if action != "UPDATE" else 1
        shared = f"(news.id::int + {random.randrange(3)} * (news.id::int % 3)) / {step * step}"
        if action == "UPDATE":
            shared = f"news.id::int + {random.randrange(40)}"
        new = f"{fresh} + 200 + news.id::int"
        key = shared if target == "id" and action else f"{new} * 2"
        code = shared if target == "code" or action == "NOTHING anywhere" else new
        if not action:
            key, code = random.choice([key, key, shared]), new
        key = key if key is shared else f"{fresh} + 200 + {next(self._fresh) // 50} + news.id::int"
        insert = f"""INSERT INTO items (id, code, n, name) SELECT {self._as_key(key)}, {code}, news.n,
            '{fresh} ' || news.id FROM news
            WHERE news.n {random.choice(["< 9", "> 4"])} ORDER BY news.id::int"""
        returning = random.choice(_RETURNING)
        if not action:
            return f"{insert} RETURNING items.*"
        if action != "UPDATE":
            return (
                f"{insert} ON CONFLICT {'' if 'anywhere' in action else f'({target})'} DO NOTHING{returning}"
            )
        assignments = random.choice(
            [
                "n = excluded.n, name = excluded.name",
                f"n = items.n + excluded.n, {target} = excluded.{target}",
                "price = items.price + excluded.twice, grp = NULL",
                "n = items.n - excluded.n - 9",
            ]
        )
        condition = random.choice(["", " WHERE excluded.n > items.n % 20"])
        return f"{insert} ON CONFLICT ({target}) DO UPDATE SET {assignments}{condition}{returning}"
