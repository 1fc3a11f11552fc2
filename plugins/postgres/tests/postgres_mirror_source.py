"""A model of a source database, which reports seeded random changes as logical replication does."""

import random
from collections import Counter
from typing import Any

from crescando_postgres.mirror import UNCHANGED, Mirror, RawRow

from crescando import Session, Table
from crescando.schema import ColumnDef, DataType, TableSchema

INT, FLOAT, STRING = DataType.INT32, DataType.FLOAT64, DataType.STRING

_VALUES = {
    INT: [None, "0", "1"],
    FLOAT: [None, "0.0", "-0.0", "nan", "1.5"],
    STRING: [None, "", "é", *(f"long {n}" for n in range(5))],
}


def table(name: str, key: str = "", **types: DataType) -> TableSchema:
    """Define a table; each letter of `key` names a column."""
    columns = tuple(ColumnDef(column, kind, column not in key) for column, kind in types.items())
    return TableSchema(name, columns, key[:1], tuple(key))


def create(mirror: Mirror, schema: TableSchema) -> Table:
    mirror.adopt(copy := mirror.stage(schema))
    return copy.table


def convert(column: ColumnDef, values: list[Any]) -> list[Any]:
    parse: Any = {INT: int, FLOAT: float}.get(column.type, str)
    return [None if each is None else parse(each) for each in values]


def stored(store: Session, name: str) -> Counter[RawRow]:
    rows = store.sql(f"SELECT * FROM {name}").rows()
    return Counter(tuple(None if x is None else str(x) for x in row) for row in rows)


class Source:
    def __init__(self, seed: int, mirror: Mirror) -> None:
        self._random, self.mirror = random.Random(seed), mirror
        self.rows: dict[str, list[RawRow]] = {}
        self._create(table("single", "k", k=INT, s=STRING, t=STRING))
        self._create(table("pair", "kj", j=STRING, f=FLOAT, k=INT, s=STRING))
        self._create(table("bag", f=FLOAT, n=INT))
        self._create(table("notes", s=STRING))

    def _create(self, schema: TableSchema) -> None:
        create(self.mirror, schema)
        self.rows[schema.name] = []

    def _value(self, column: ColumnDef) -> str | None:
        if column.nullable:
            return self._random.choice(_VALUES[column.type])
        return str(self._random.randrange(12)) if column.type is INT else self._random.choice(["a", "long"])

    def change(self) -> None:
        rng, mirror = self._random, self.mirror
        name = rng.choice(list(self.rows))
        rows, schema, dice = self.rows[name], mirror.tables[name], rng.random()
        new = tuple(map(self._value, schema.columns))

        def identity(row: RawRow) -> RawRow:
            pairs = zip(schema.columns, row, strict=True)
            return tuple(None if schema.primary_key and x.nullable else y for x, y in pairs)

        def is_free(row: RawRow) -> bool:
            return not schema.primary_key or identity(row) not in map(identity, rows)

        if dice < 0.005:
            rows.clear()
            mirror.truncate(name)
        elif dice < 0.012:
            column = ColumnDef(f"c{len(new)}", rng.choice([INT, FLOAT]))
            mirror.add_column(name, column, value := self._value(column))
            rows[:] = [(*row, value) for row in rows]
        elif dice < 0.35 or not rows:
            if is_free(new):
                rows.append(new)
                mirror.insert(name, new)
        elif dice < 0.5:
            mirror.delete(name, identity(rows.pop(rng.randrange(len(rows)))))
        else:
            old = rows.pop(rng.randrange(len(rows)))
            new = tuple(map(rng.choice, zip(old, new, strict=True)))
            rows.append(new := new if is_free(new) else old)
            sent = tuple(
                UNCHANGED if x == y and "long" in str(x) else y for x, y in zip(old, new, strict=True)
            )
            has_old = not schema.primary_key or identity(old) != identity(sent)
            mirror.update(name, identity(old) if has_old else None, sent)
