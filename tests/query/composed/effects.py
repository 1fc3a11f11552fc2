"""Generates statements that reveal which rows are evaluated: calls with effects, and expressions that fail.

Invariants:
- PostgreSQL evaluates each call on the same rows in any plan. No outer condition, join or limit can skip one.
- A call whose result or effect depends on the order of rows is above a sort whose ties are interchangeable.
"""

from tests.query.composed import vocabulary as words
from tests.query.composed.expressions import Term, listed, of_kind
from tests.query.composed.queries import Queries, Statement, selected

SEQUENCE, SETTING = "calls", "app.value"

_NEXT_VALUE = Term(f"nextval('{SEQUENCE}')", "int")
_LIMITS = "LIMIT 0", "LIMIT 1", "LIMIT 1", "LIMIT 2", "LIMIT 3", "LIMIT 2 OFFSET 1", "OFFSET 2"


class Effects(Queries):
    def effect(self, depth):
        weights = {
            self._sorted_calls: 9,
            self._unsorted_calls: 4,
            self._call_in_from: 4,
            self._call_in_clause: 3,
            self._numbered_insert: 2,
        }
        (form,) = self.rng.choices(list(weights), list(weights.values()))
        return form(min(depth, 2))._replace(has_effects=True)

    def _lock(self, scope, *, is_boolean=False):
        return self._lock_of(self.scalar(scope, "int"), is_boolean=is_boolean)

    def _lock_of(self, key, *, is_boolean=False):
        is_boolean = is_boolean or self.chance(0.5)
        name = (
            f"pg{'_try' * is_boolean}_advisory{'_xact' * self.chance(0.5)}_lock{'_shared' * self.chance(0.2)}"
        )
        return Term(f"{name}(abs({key}))", "boolean" if is_boolean else "void")

    def _call(self, scope):
        """Return any call. That of a setting or sequence depends on the order of rows."""
        if self.chance(0.4):
            return self._lock(scope)
        if self.chance(0.5):
            value = f"coalesce(CAST({self.scalar(scope, self.rng.choice(['int', 'text']))} AS text), 'null')"
            return Term(f"set_config('{SETTING}', {value}, {self.chance(0.2)})", "text")
        if self.chance(0.25):
            return Term(f"setval('{SEQUENCE}', 1 + abs({self.scalar(scope, 'int')}))", "int")
        return _NEXT_VALUE

    def _guarded(self, call, scope):
        if call.kind != "void" and self.chance(0.15):
            return call._replace(sql=f"CASE WHEN {self.condition(scope)} THEN {call.sql} END")
        return call

    def _input(self, depth):
        """Return the clauses from FROM to HAVING, and some terms of their scope."""
        source, scope = self.source(depth)
        clauses = f"FROM {source}{self.where(depth, scope)}"
        if self.chance(0.2):
            grouping, scope = self._grouping(depth, scope)
            clauses += grouping
        elif self.chance(0.1):
            scope = [*self.some(scope, 2), self.window(scope)]
        terms = [*of_kind(scope, "int")[:1], *self.some(scope, 2)]
        return clauses, self.rng.sample(terms, len(terms))

    def _sorted_calls(self, depth):
        """PostgreSQL evaluates volatile outputs after the sort, up to the last row that the limit returns."""
        clauses, keys = self._input(depth)
        lock = ""
        if self.chance(0.15):
            item, scope = self.table(self.rng.choice(list(words.KEYS)))
            clauses, keys = f"FROM {item}{self.where(0, scope)}", [self.rng.choice(scope), *scope[:2]]
            lock = f" FOR UPDATE{self.rng.choice(['', ' SKIP LOCKED'])}"
        calls = [self._guarded(self._call(keys), keys)]
        if self.chance(0.2):
            calls.append(self._lock(keys))
        limit = f" {self.rng.choice(_LIMITS)}" if self.chance(0.8) else ""
        order = self.order([each.sql for each in keys])
        sql = f"SELECT {selected([self.rng.choice(keys), *calls])} {clauses} ORDER BY {order}{limit}{lock}"
        return Statement(sql, is_sorted=True) if self.chance(0.5) else self._reader(sql, uses_call=True)

    def _unsorted_calls(self, depth):
        clauses, scope = self._input(depth)
        key, lock = self.rng.choice(scope), self._lock(scope, is_boolean=True)
        if self.chance(0.6):
            call = self._guarded(_NEXT_VALUE if self.chance(0.4) else self._lock(scope), scope)
            return self._reader(f"SELECT {selected([key, call])} {clauses}", uses_call=False)
        # A call that is a key of DISTINCT or of the sort precedes the limit.
        distinct, limit = self.rng.choice(["", "DISTINCT "]), self.rng.choice(_LIMITS[1:])
        sql = f"SELECT {distinct}{selected([key, lock])} {clauses} ORDER BY c1, c0 {limit}"
        return Statement(sql, is_sorted=True)

    def _reader(self, sql, *, uses_call):
        """Return a statement that reads all or none of the rows of a query, whose output c1 is a call."""
        forms = [
            "SELECT c0 FROM ({}) w",
            "SELECT count(*) AS n FROM ({}) w",
            "SELECT count(c1) AS n FROM ({}) w",
            "SELECT c0, count(*) AS n FROM ({}) w GROUP BY c0",
            "SELECT 1 AS n FROM (SELECT c0, c1 FROM ({}) v) w",
            "SELECT (SELECT count(*) FROM ({}) w) AS n",
            "SELECT w.c0, f.id FROM ({}) w LEFT JOIN facts f ON f.k = 1",
            "WITH w AS ({}) SELECT c0 FROM w",
            "WITH w AS NOT MATERIALIZED ({}) SELECT c0 FROM w UNION ALL SELECT c0 FROM w",
            "WITH w AS ({}) SELECT count(*) AS n FROM facts",
        ]
        if uses_call:
            forms += ["SELECT * FROM ({}) w", "WITH w AS ({}) SELECT c1, c0 FROM w"] * 2
        return Statement(self.rng.choice(forms).format(sql))

    def _call_in_clause(self, _):
        """Return a statement on one table with a call elsewhere than in its outputs."""
        item, scope = self.table(self.rng.choice(list(words.TABLES)))
        key, where = self.rng.choice(scope).sql, self.where(0, scope)
        test = self._lock(scope, is_boolean=True).sql if self.chance(0.6) else f"({_NEXT_VALUE.sql} > 0)"
        if self.chance(0.15):
            item, scope = self.table("events")
            sql = f"UPDATE {item} SET b = {_NEXT_VALUE.sql} > 0{self.where(0, scope)} RETURNING k"
            return Statement(sql, table="events")
        rows = f"FROM {item}{where}"
        forms = [
            f"SELECT {key} AS c0 FROM {item} WHERE {test}",
            f"SELECT count({test}) AS c0 {rows}",
            f"SELECT {key} AS c0, bool_and({test}) AS c1 {rows} GROUP BY 1",
            f"SELECT count(*) AS c0 {rows} GROUP BY {test}",
            f"SELECT {key} AS c0 {rows} ORDER BY {test}",
            f"SELECT (SELECT {test} WHERE {key} IS NOT NULL) AS c0 {rows}",
            f"SELECT count(*) AS n FROM (SELECT {test} AS c0 {rows} UNION ALL SELECT {test} {rows}) w",
        ]
        return Statement(self.rng.choice(forms))

    def _call_in_from(self, depth):
        if self.chance(0.35):
            return self._lateral_call(depth)
        call = self._call(
            [self.value(0, "int", ())] if self.chance(0.3) else [Term(self.literal("int"), "int")]
        )
        item, scope = self.item(depth)
        forms = [
            "SELECT 1 AS c0 FROM {}",
            "SELECT count(*) AS c0 FROM {}",
            "SELECT * FROM {}",
            "WITH w AS (SELECT 1 AS c0 FROM {}) SELECT c0 FROM w",
        ]
        if self.chance(0.3):
            return Statement(
                f"SELECT {self.key(scope).sql} AS c0 FROM {call.sql} AS l LEFT JOIN {item} ON TRUE"
            )
        return Statement(self.rng.choice(forms).format(f"{call.sql} AS l"))

    def _lateral_call(self, depth):
        """PostgreSQL repeats only a call that refers to the row. OFFSET prevents constant folding."""
        item, scope = self.table(self.rng.choice(list(words.TABLES)))
        where = self.where(0, scope)
        if depth:
            item, scope = self._aliased(
                f"(SELECT c0 FROM ({self.query(depth, ['int']).sql}) q OFFSET 0)", {"c0": "int"}
            )
            where = ""
        call = self._lock_of(scope[0].sql)
        return Statement(f"SELECT {scope[0].sql} AS c0 FROM {item}, LATERAL {call.sql} AS l{where}")

    def _numbered_insert(self, depth):
        clauses, keys = self._input(depth)
        outputs = listed([_NEXT_VALUE, Term(self.scalar(keys, "text"), "text")])
        order = f"ORDER BY {self.order([each.sql for each in keys])} {self.rng.choice(_LIMITS)}"
        sql = f"INSERT INTO events (m, s) SELECT {outputs} {clauses} {order} RETURNING m, s"
        return Statement(sql, is_sorted=True, table="events")

    def failure_behind_limit(self, depth):
        """Return a statement with an expression that fails on the last rows of a limited subquery's input."""
        source, scope = self.source(min(depth, 2))
        if not of_kind(scope, "int") or self.chance(0.4):
            source, scope = self.table(self.rng.choice(list(words.TABLES)))
        operand, other = self.rng.choice(of_kind(scope, "int")[:2]), self.rng.choice(scope)
        where = self.where(0, scope) if self.chance(0.4) else ""
        limit = self.rng.choice(["LIMIT 1", "LIMIT 2", "LIMIT 3", "LIMIT 2 OFFSET 1"])
        limited = (
            f"SELECT {selected([operand, other])} FROM {source}{where} "
            f"ORDER BY {operand.sql} DESC NULLS LAST, {other.sql} {limit}"
        )
        kind, form = self.rng.choice(words.FAILING)
        failing, table = form.format("w.c0"), None
        reader = self.rng.choice(
            [
                f"SELECT w.c1, {failing} AS r FROM @",
                f"SELECT w.c1, {failing} AS r FROM @ ORDER BY r",
                f"SELECT w.c1 FROM @ WHERE {failing} >= {self.rng.choice(words.VALUES[kind])}",
                f"SELECT max({failing}) AS r FROM @",
                f"SELECT {failing} AS r, count(*) AS n FROM @ GROUP BY 1",
                f"SELECT w.c1, rank() OVER (ORDER BY {failing}) AS r FROM @",
                f"SELECT f.id, {failing} AS r FROM @ LEFT JOIN facts f ON f.id = w.c0",
            ]
        )
        if self.chance(0.15):
            reader, table = f"INSERT INTO events (s) SELECT CAST({failing} AS text) FROM @", "events"
        if self.chance(0.5):
            hint = self.rng.choice(["", "", "MATERIALIZED ", "NOT MATERIALIZED "])
            sql = f"WITH w AS {hint}({limited}) {reader.replace('@', 'w')}"
        else:
            nested = f"SELECT * FROM ({limited}) v" if self.chance(0.3) else limited
            sql = reader.replace("@", f"({nested}) w")
        return Statement(sql, table=table, may_fail=True)
