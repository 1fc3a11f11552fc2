"""Generates MERGE statements on the tables of `postgres_merges`.

As there, a statement has at most one kind of faulty row, so that its error does not depend on their order.
"""

from postgres_merges import Scenario

_KEYLESS_SOURCES = (
    "news AS s",
    "(SELECT DISTINCT n % 9 AS n, min(code) OVER (PARTITION BY n % 9) AS code FROM news) AS s",
    "(SELECT n % 12 AS n, max(code) AS code FROM news GROUP BY 1) AS s",
    "(VALUES (1, 10), (NULL, NULL), (40, NULL), (3, 30)) AS s (n, code)",
    "(SELECT id AS n, id AS code FROM groups WHERE id < 100) AS s",
    "(SELECT n, max(m) AS code FROM bag GROUP BY n) AS s",
)


class MergeScenario(Scenario):
    """`has_additions` enables what PostgreSQL 17 has added: RETURNING and WHEN NOT MATCHED BY SOURCE.

    `has_versions` enables the ``old`` and ``new`` of PostgreSQL 18.
    """

    def __init__(self, seed, *, has_additions, has_versions=False):
        super().__init__(seed)
        self._has_additions, self._has_versions = has_additions, has_versions

    def statement(self):
        while True:
            statement = self._random.choice([self._on_items, self._on_items, self._on_bag])()
            # PostgreSQL 18 mixes up the results if two clauses each assign a row from a subquery.
            if statement.count(") = (SELECT") < 2:
                return statement

    def _clauses(self, matched, new, unmatched):
        """Return WHEN clauses. Each argument is a pair of the conditions and actions for a kind of row."""
        random = self._random
        kinds = [("MATCHED", matched), ("NOT MATCHED", new)]
        if self._has_additions:
            kinds[1] = random.choice(["NOT MATCHED", "NOT MATCHED BY TARGET"]), new
            kinds.append(("NOT MATCHED BY SOURCE", unmatched))
        conditional, unconditional = [], []
        for kind, (conditions, action) in random.sample(kinds, random.randint(1, len(kinds))):
            n_conditional = random.randrange(3)
            for condition in random.sample(conditions, n_conditional):
                conditional.append(f"WHEN {kind} AND {condition} THEN {action(is_rare=True)}")
            if not n_conditional or random.random() < 0.6:
                unconditional.append(f"WHEN {kind} THEN {action(is_rare=False)}")
        random.shuffle(conditional)
        return "\n".join(conditional + unconditional)

    def _returning(self, *lists):
        if not self._has_additions or self._random.random() < 0.4:
            return ""
        if self._has_versions:
            lists += "old.*, new.*", "merge_action(), new.n - old.n, old IS NULL"
        return f"RETURNING {self._random.choice(lists)}"

    def _on_items(self):
        random, fresh = self._random, next(self._fresh)
        shifted = self._as_key(f"id::int + {random.randrange(30)}")
        prefix, source, has_repeats = random.choice(
            [
                ("", "news AS s", False),
                ("", f"(SELECT {shifted} AS id, code, n, name FROM news WHERE n < 25) AS s", False),
                ("WITH s AS (SELECT * FROM news WHERE n % 2 = 0) ", "s", False),
                ("", "news AS s LEFT JOIN groups AS g ON g.id = s.n", False),
                ("", "(SELECT id, code, n % 30 AS n, name FROM items WHERE n % 3 > 0) AS s", False),
                ("", "(SELECT * FROM news UNION ALL SELECT * FROM news WHERE n = 3) AS s", True),
            ]
        )
        join = random.choice(["s.id = items.id"] * 3 + ["items.id = s.id AND items.n < 1000000"])
        faults = [] if has_repeats or random.random() < 0.75 else [random.choice(["update", "insert"])]

        def takes_fault(kind):
            is_taken = faults == [kind]
            if is_taken:
                faults.clear()
            return is_taken

        def change(other):
            def action(*, is_rare):
                if random.random() < 0.15:
                    return "DO NOTHING"
                if is_rare and random.random() < 0.4 and not may_fail:
                    return "DELETE"
                return f"UPDATE SET {self._item_assignments(other, is_faulty=takes_fault('update'))}"

            return action

        def insert(*, is_rare):
            return self._item_insert(fresh, is_faulty=takes_fault("insert"), has_repeats=has_repeats)

        may_fail = bool(faults) or has_repeats
        own = ["items.n % 7 = 2", "items.name LIKE '%3'", "items.grp IS NULL AND items.n % 2 = 0"]
        correlated = "(SELECT count(*) FROM parts WHERE parts.item = items.id) = 2"
        clauses = self._clauses(
            ([*own, "s.n < 4", "s.code > items.n + 20", correlated], change("s.n")),
            (["s.n % 3 = 0", "s.code IS NULL", "s.n IN (SELECT id FROM groups)"], insert),
            ([*own, correlated], change("3")),
        )
        returning = self._returning(
            "*", "merge_action(), items.*", "s.n, lower(merge_action()), items.twice + 1, items.name"
        )
        return f"{prefix}MERGE INTO items USING {source} ON {join}\n{clauses} {returning}"

    def _item_assignments(self, other, *, is_faulty):
        random, fresh = self._random, next(self._fresh)
        if is_faulty:
            return random.choice(
                [
                    "n = items.n - 30",
                    "n = nullif(items.n, 12)",
                    "n = 120 / (items.n - 12) + 200",
                    f"code = {fresh} + items.n / 4",
                    "grp = items.n",
                    "price = items.n * 40000",
                    "(n, grp) = (SELECT id, id FROM groups WHERE id <= items.n % 4)",
                ]
            )
        unique = f"{fresh} + items.id::int % 10000"
        choices = [
            [f"n = items.n + {other}", "n = DEFAULT", "n = 5", "n = items.n / 2, twice = DEFAULT"],
            [f"name = {fresh} || '-' || items.id", "name = NULL"],
            [f"code = {unique}", f"id = {self._as_key(unique)}"],
            [
                f"(grp, price) = ({other} % 2, DEFAULT)",
                f"price = items.price + {other} / 8.0",
                "price = 2.345",
                "(grp, price) = (SELECT min(id), count(*) FROM groups WHERE id < items.n % 4)",
            ],
        ]
        return ", ".join(map(random.choice, random.sample(choices, random.randint(1, 3))))

    def _item_insert(self, fresh, *, is_faulty, has_repeats):
        random = self._random
        number = f"{fresh} + 200 + {fresh // 50} + s.id::int % 200"
        key = self._as_key(number)
        if is_faulty:
            return random.choice(
                [
                    f"INSERT (id, n) VALUES ({key}, s.n - 10)",
                    f"INSERT (id, grp) VALUES ({key}, s.n)",
                    f"INSERT (id) VALUES ({self._as_key(f'{fresh} + 9000 + s.n / 2')})",
                    f"INSERT (id, n) VALUES ({key}, 100 + 100 / (s.n - 9))",
                ]
            )
        return random.choice(
            [
                "DO NOTHING",
                "INSERT (id) VALUES (s.id)" if not has_repeats else "DO NOTHING",
                f"INSERT VALUES ({key}, {number}, s.n, DEFAULT, DEFAULT, {fresh} || ' ' || s.id)",
                f"INSERT (price, id, grp) VALUES (s.n / 3.0, {key}, 1)",
                f"INSERT (id, n) VALUES ({key}, (SELECT count(*) FROM news WHERE news.n = s.n))",
            ]
        )

    def _on_bag(self):
        random = self._random
        join = random.choice(
            ["b.n = s.n", "b.n = s.n", "b.n = s.n AND b.m > 1", "coalesce(b.n, -1) = coalesce(s.n, -1)"]
        )

        def change(other):
            def action(*, is_rare):
                actions = [
                    "DO NOTHING",
                    f"UPDATE SET m = {other}",
                    "UPDATE SET n = (b.n + 1) % 12, m = DEFAULT",
                    f"UPDATE SET label = 'x', price = {other} / 7.0",
                    "UPDATE SET (n, m) = (b.m, b.n)",
                ]
                return random.choice(actions + ["DELETE"] * 2 * is_rare)

            return action

        def insert(*, is_rare):
            return random.choice(
                [
                    "INSERT DEFAULT VALUES",
                    "INSERT VALUES (s.n, s.code)",
                    "INSERT (label, n) VALUES ('new', s.n)",
                ]
            )

        own = ["b.m = 1", "b.label IS NULL AND b.n > 5", "b.m IS NULL"]
        clauses = self._clauses(
            ([*own, "s.code < 12", "s.code % 4 = b.m"], change("s.code % 100")),
            (["s.n % 2 = 0", "s.code IS NULL"], insert),
            (own, change("2")),
        )
        returning = self._returning("*", "merge_action(), b.n, s.code", "b.label || merge_action()", "1")
        source = random.choice(_KEYLESS_SOURCES)
        return f"MERGE INTO ONLY bag AS b USING {source} ON {join}\n{clauses} {returning}"
