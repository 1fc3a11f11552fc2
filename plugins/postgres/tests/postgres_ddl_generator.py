"""Random DDL and writes for a database in a known state. Many of the statements fail on purpose.

The generator avoids only these documented differences:

- Identity values may have gaps and follow supplied ones, so rows supply them, except after a RESTART.
- Rows have no order, so an identity column is added only to a table with at most one row.
- A serial column accepts the identity actions, and an identity has no MINVALUE.
- PostgreSQL ignores new sequence options for an identity that the same statement adds; the store does not.
- Constraints and indexes share their names within a table, and not across tables.
- A foreign key needs some unique key on its columns, not a particular one, so no key is declared twice.
- Keys are checked after a statement, not after each row, so UPDATE assigns constants.
- A NOT VALID check ignores updates of other columns, so UPDATE assigns one that all such checks use.
- A primary key determines the other columns even through a view, so a view is grouped by all outputs.
"""

import re
from dataclasses import dataclass, field

TYPES = {
    "integer": ("int", "int", "int", "smallint", "bigint"),
    "fraction": ("numeric(5,2)", "numeric(4,1)", "numeric(9,3)", "double precision", "real"),
    "string": ("text", "text", "varchar(3)", "varchar(8)"),
    "bool": ("boolean",),
    "time": ("date", "timestamp", "timestamptz"),
}
VALUES = {
    "integer": ("1", "1", "2", "2", "3", "4", "5", "0", "-1", "2.5", "'3'", "40000", "(1 + 1)"),
    "fraction": ("1", "2", "0.99", "2.5", "2.755", "-1.5", "'0.5'", "3.25", "1000"),
    "string": ("'1'", "'2'", "'3'", "'a'", "'b'", "'it''s'", "''", "'2.5'", "7"),
    "bool": ("true", "false", "'t'"),
    "time": ("'2024-01-31'", "'2024-02-29 10:30:00'", "date '2023-12-31'"),
}
PREDICATES = {
    "integer": ("> 0", "< 4", "<> 2", ">= 0.5", "IS NOT NULL"),
    "fraction": ("> 0", "< 3", "<> 1", ">= 0.99"),
    "string": ("<> ''", "<> '2'", "IN ('1', '2', 'a')"),
    "bool": ("IS NOT FALSE", "= true"),
    "time": ("> '2024-01-01'", "<> '2024-01-31'"),
}
COLUMNS = "abcdef"
ACTIONS = ("", "", " ON DELETE CASCADE", " ON DELETE SET NULL", " ON UPDATE CASCADE", " ON DELETE RESTRICT")


@dataclass
class Table:
    """What the generator knows of a table or view. `columns` maps each name to a key of `TYPES`."""

    name: str
    columns: dict
    is_view: bool = False
    serials: set = field(default_factory=set)
    identities: set = field(default_factory=set)
    keys: list = field(default_factory=list)
    constraints: list = field(default_factory=list)
    indexes: list = field(default_factory=list)
    unvalidated: list = field(default_factory=list)
    n_rows: int = 0


class Generator:
    def __init__(self, rng):
        self._rng, self._n_names = rng, 0
        self._all, self._tables = [], []

    def statement(self, relations, number):
        """Return statement `number` of a sequence, and the name of the table that it changes."""
        self._all, self._tables = relations, [each for each in relations if not each.is_view]
        if not self._tables or (len(self._tables) == 1 and number < 4 and self._tables[0].n_rows):
            return self._create_table()
        table = self._pick(self._tables)
        if not table.n_rows and self._chance(0.5):
            return self._insert(table), table.name
        kinds = {
            self._alter: 42,
            self._insert: 16,
            self._update: 6,
            self._delete: 3,
            self._rename: 6,
            self._index: 6,
            self._view: 7,
            self._remove: 6,
            None: 5,
        }
        (kind,) = self._rng.choices(list(kinds), list(kinds.values()))
        return (kind(table), table.name) if kind else self._create_table()

    def insert_after_restart(self, table, column):
        """Return an INSERT that takes one value from a counter."""
        return self._insert(table, generated=column)

    def _pick(self, items):
        return self._rng.choice(list(items))

    def _chance(self, probability):
        return self._rng.random() < probability

    def _maybe(self, probability, sql):
        return sql if self._chance(probability) else ""

    def _name(self, prefix):
        self._n_names += 1
        return f"{prefix}{self._n_names}"

    def _column(self, table):
        return self._pick(COLUMNS if self._chance(0.04) or not table.columns else table.columns)

    def _some_columns(self, table):
        return tuple(dict.fromkeys(self._column(table) for _ in range(self._pick((1, 1, 1, 2)))))

    def _kind(self):
        return self._pick(("integer",) * 4 + ("fraction", "string") * 2 + ("bool", "time"))

    def _value(self, table, column):
        kind = self._kind() if self._chance(0.01) else table.columns.get(column, "integer")
        is_generated = column in table.identities | table.serials
        value = "NULL" if self._chance(0.08) and not is_generated else self._pick(VALUES[kind])
        is_flag = table.columns.get(column) == "bool" and value in ("0", "1")  # Only the store accepts it.
        return "2" if is_flag else value

    def _predicate(self, table, column=None):
        column = column or self._column(table)
        return f"{column} {self._pick(PREDICATES[table.columns.get(column, 'integer')])}"

    # Definitions. They note what they declare in `table`, for the later clauses of the statement.

    def _new_key(self, table, columns):
        is_new = set(columns) not in map(set, table.keys)
        table.keys.append(columns)
        return is_new

    def _reference(self, table, columns):
        target = self._pick([*self._tables, table])
        kinds = [table.columns.get(each) for each in columns]
        keys = [key for key in target.keys if [target.columns.get(each) for each in key] == kinds]
        key = self._pick(keys) if keys else [self._column(target) for _ in columns]
        listed = self._maybe(0.85, f" ({', '.join(key)})")
        return f"REFERENCES {target.name}{listed}{self._pick(ACTIONS)}" if keys or self._chance(0.15) else ""

    def _column_definition(self, table, name):
        kind = table.columns.setdefault(name, self._kind())
        sql = f"{name} {self._pick(TYPES[kind])}"
        if kind == "integer" and table.n_rows < 2 and self._chance(0.2):
            if self._chance(0.3):
                sql = f"{name} {self._pick(('serial', 'bigserial'))}"
                table.serials.add(name)
            else:
                sql += self._identity()
                table.identities.add(name)
        else:
            sql += self._maybe(0.45, f" DEFAULT {self._value(table, name)}") + self._maybe(0.15, " NOT NULL")
        if self._chance(0.1) and self._new_key(table, (name,)):
            sql += " UNIQUE"
        sql += self._maybe(0.12, f" CHECK ({self._predicate(table, name)})")
        return f"{sql} {self._maybe(0.2, self._reference(table, [name]))}".rstrip()

    def _identity(self):
        options = self._maybe(0.4, " (START WITH 10 INCREMENT BY 5)")
        return f" GENERATED {self._pick(('ALWAYS', 'BY DEFAULT'))} AS IDENTITY{options}"

    def _constraint(self, table, kind=None, not_valid=""):
        name = self._pick(table.constraints) if table.constraints and self._chance(0.15) else self._name("c")
        label, columns = self._maybe(0.5, f"CONSTRAINT {name} "), self._some_columns(table)
        table.constraints += [name] if label else []
        kind = kind or self._pick(("PRIMARY KEY", "UNIQUE", "UNIQUE", "CHECK", "CHECK", *["FOREIGN KEY"] * 4))
        if kind == "FOREIGN KEY" and (reference := self._reference(table, columns)):
            return f"{label}{kind} ({', '.join(columns)}) {reference}{not_valid}"
        if kind in ("PRIMARY KEY", "UNIQUE") and self._new_key(table, columns):
            return f"{label}{kind} ({', '.join(columns)})"
        return f"{label}CHECK ({' OR '.join(self._predicate(table, each) for each in columns)}){not_valid}"

    def _create_table(self):
        name = self._pick(self._all).name if self._all and self._chance(0.1) else self._name("t")
        head, table = f"CREATE TABLE {self._maybe(0.2, 'IF NOT EXISTS ')}{name}", Table(name, {})
        if self._tables and self._chance(0.25):
            # CREATE TABLE AS turns varchar(n) into text.
            source = self._pick(self._tables)
            outputs = [f"{x}::text" if kind == "string" else x for x, kind in source.columns.items()]
            outputs += [f"1 / ({self._column(source)}::int - 1) AS z"] * self._chance(0.4)
            return f"{head} AS SELECT {', '.join(outputs)} FROM {source.name}", name
        elements = [self._column_definition(table, x) for x in COLUMNS[: self._rng.randint(2, 4)]]
        elements += [self._constraint(table, "PRIMARY KEY")] if self._chance(0.6) else []
        elements += [self._constraint(table)] if self._chance(0.3) else []
        return f"{head} ({', '.join(elements)})", name

    def _alter(self, table):
        focus = self._column(table)  # Actions on one column interact.
        actions = [self._action(table, focus) for _ in range(self._pick((1, 1, 2, 2, 2, 3, 4)))]
        if self._chance(0.5):
            self._rng.shuffle(actions)
        added = re.findall(r"\b([a-f]) (?:ADD|\w*int) GENERATED", ", ".join(actions))
        options = tuple(f"ALTER {x} {y}" for x in added for y in ("RESTART", "SET INCREMENT", "SET START"))
        return f"ALTER TABLE {table.name} {', '.join(x for x in actions if not x.startswith(options))}"

    def _action(self, table, focus):
        column = focus if self._chance(0.5) else self._column(table)
        head, kind = f"ALTER {column}", table.columns.get(column, "integer")
        behavior = self._pick(("", "", "", " CASCADE", " CASCADE", " RESTRICT"))
        exists, roll = self._maybe(0.25, "IF EXISTS "), self._rng.randrange(100)
        if table.identities and roll % 3 == 0:
            return self._identity_action(f"ALTER {self._pick(sorted(table.identities))}")
        if roll < 17:
            unused = [each for each in COLUMNS if each not in table.columns]
            name = self._pick(unused) if unused and self._chance(0.85) else column
            return f"ADD {self._maybe(0.2, 'IF NOT EXISTS ')}{self._column_definition(table, name)}"
        if roll < 25:
            return f"DROP {exists}{column}{behavior}"
        if roll < 45:
            return self._type_change(table, column)
        if roll < 56:
            return f"{head} SET DEFAULT {self._value(table, column)}"
        if roll < 68:
            return f"{head} {self._pick(('DROP DEFAULT', 'SET NOT NULL', 'DROP NOT NULL'))}"
        if roll < 71 and kind == "integer":
            return f"{head} SET NOT NULL, {head} ADD{self._identity()}"
        if roll < 73 and column not in table.serials:
            return self._identity_action(head)
        if roll < 87 or not table.constraints:
            return f"ADD {self._constraint(table, not_valid=self._maybe(0.25, ' NOT VALID'))}"
        name = self._pick(table.constraints) if self._chance(0.9) else "missing"
        return f"DROP CONSTRAINT {exists}{name}{behavior}" if roll < 97 else f"VALIDATE CONSTRAINT {name}"

    def _identity_action(self, head):
        restarts = ("RESTART", "RESTART WITH 7", "RESTART WITH 50", "RESTART WITH 3000000000")
        others = ("SET INCREMENT BY 3", "SET START WITH 20", "SET GENERATED ALWAYS", "DROP IDENTITY")
        return f"{head} {self._pick((*restarts, *others, 'DROP IDENTITY IF EXISTS'))}"

    def _type_change(self, table, column):
        old = table.columns.get(column, "integer")
        near = self._pick(("integer", "fraction")) if old in ("integer", "fraction") else old
        kind = near if self._chance(0.7) else self._kind()
        name = self._pick(TYPES[kind])
        using = self._pick((f"{column}::{name}", f"{self._column(table)}::{name}", self._pick(VALUES[kind])))
        if column in table.columns:
            table.columns[column] = kind
        return f"ALTER {column} TYPE {name}{self._maybe(0.2 if kind == near else 0.7, f' USING {using}')}"

    def _rename(self, table):
        head, roll = f"ALTER TABLE {table.name} RENAME", self._rng.randrange(4)
        if roll == 0:
            return f"{head} TO {self._pick(self._all).name if self._chance(0.2) else self._name('t')}"
        if roll == 1 and table.constraints:
            new = self._pick(table.constraints) if self._chance(0.2) else self._name("c")
            return f"{head} CONSTRAINT {self._pick(table.constraints)} TO {new}"
        return f"{head} {self._column(table)} TO {self._pick(COLUMNS)}"

    def _index(self, table):
        indexes = [name for each in self._tables for name in each.indexes]
        if indexes and self._chance(0.5):
            if self._chance(0.2):
                return f"ALTER INDEX {self._pick(indexes)} RENAME TO {self._name('i')}"
            names = [self._pick([*indexes, *indexes, "missing"]) for _ in range(self._pick((1, 2)))]
            return (
                f"DROP INDEX {self._maybe(0.3, 'IF EXISTS ')}{', '.join(names)}{self._maybe(0.3, ' CASCADE')}"
            )
        columns = self._some_columns(table)
        unique = "UNIQUE " * (self._chance(0.6) and self._new_key(table, columns))
        return f"CREATE {unique}INDEX {self._name('i')} ON {table.name} ({', '.join(columns)})"

    def _view(self, table):
        source = self._pick(self._all)
        columns, key = ", ".join(self._some_columns(source)), ", ".join(self._pick(source.keys or ["a"]))
        first, key = self._column(source), columns if source.is_view else key
        query = self._pick(
            (
                f"SELECT * FROM {source.name}",
                f"SELECT {columns} FROM {source.name} WHERE {self._predicate(source)}",
                f"SELECT {columns}, count(*) AS z FROM {source.name} GROUP BY {key}",
                f"SELECT {first} FROM {source.name} ORDER BY {first} LIMIT 1",
            )
        )
        return f"CREATE VIEW {self._name('v')} AS {query}"

    def _remove(self, table):
        views = [each for each in self._all if each.is_view]
        verb = self._pick(("DROP TABLE", "TRUNCATE", "TRUNCATE", *["DROP VIEW"] * bool(views)))
        names = [self._pick(views if verb == "DROP VIEW" else [table]).name]
        if self._chance(0.5):
            names.append(self._pick(self._all).name if self._chance(0.8) else "missing")
        exists = self._maybe(0.3 * (verb != "TRUNCATE"), "IF EXISTS ")
        return f"{verb} {exists}{', '.join(names)}{self._maybe(0.4, ' CASCADE')}"

    # Writes.

    def _insert(self, table, generated=None):
        supplied = table.identities | table.serials
        columns = [x for x in table.columns if x != generated and (x in supplied or self._chance(0.7))]
        if not columns:
            return f"INSERT INTO {table.name} DEFAULT VALUES"
        n_rows = 1 if generated else self._pick((1, 1, 2, 3))
        rows = (f"({', '.join(self._value(table, each) for each in columns)})" for _ in range(n_rows))
        overriding = " OVERRIDING SYSTEM VALUE" * bool(table.identities)
        return f"INSERT INTO {table.name} ({', '.join(columns)}){overriding} VALUES {', '.join(rows)}"

    def _update(self, table):
        column = self._column(table)
        if any(column not in each for each in table.unvalidated):
            return self._delete(table)
        is_default = column not in table.identities | table.serials and self._chance(0.3)
        value = "DEFAULT" if is_default else self._value(table, column)
        return f"UPDATE {table.name} SET {column} = {value} WHERE {self._predicate(table)}"

    def _delete(self, table):
        return f"DELETE FROM {table.name} WHERE {self._predicate(table)}"
