"""Parses the statements that define tables, indexes and views."""

from __future__ import annotations

from collections.abc import Sequence

from crescando.schema import DIGITS_MAX, TableSchema
from crescando_postgres.dialect.cursor import Scope, columns_of, name_list, spaced
from crescando_postgres.dialect.literals import quoted, quoted_name, unsupported
from crescando_postgres.dialect.types import INT2, INT4, INT8, NUMERIC, Type
from crescando_postgres.dialect.values import Level, Value, assigned, scalar
from crescando_postgres.dialect.writes import Writes
from crescando_postgres.errors import PgError

LENGTH_CHECK = "pg_length$"
"""Precedes a column's name in that of the check which enforces the length of varchar(n) or char(n)."""

_SERIALS = {
    "smallserial": INT2,
    "serial2": INT2,
    "serial": INT4,
    "serial4": INT4,
    "bigserial": INT8,
    "serial8": INT8,
}
_CONSTRAINTS = ("constraint", "primary", "unique", "check", "foreign")
_ATTRIBUTES = ("not valid", "not deferrable", "deferrable", "initially deferred", "initially immediate")


class Definitions(Writes):
    """The part of the parser that reads DDL. Each public method returns the command tag and the SQL."""

    _table_name = ""

    def definition(self) -> tuple[str, str]:
        """Read a DDL or maintenance statement."""
        if self.accept("create table", "create unlogged table"):
            return self._create_table()
        if phrase := self.accept("create index", "create unique index"):
            return "CREATE INDEX", self._create_index(phrase)
        if phrase := self.accept("create view", "create or replace view"):
            name = quoted_name(self.object_name()) + (name_list(self.names()) if self.key() == "(" else "")
            self.expect("as")
            return "CREATE VIEW", f"{phrase} {name} AS {self.query().finished()[0]}"
        if self.accept("alter table"):
            return "ALTER TABLE", self._alter_table()
        if tag := self.accept("alter index"):
            head = spaced(tag, self.accept("if exists"), quoted_name(self.object_name()))
            return tag, spaced(head, self.expect("rename to"), quoted_name(self.name()))
        if tag := self.accept("drop table", "drop view", "drop index", "truncate table", "truncate"):
            options = self.accept("concurrently"), self.accept("if exists"), self.accept("only")
            names = ", ".join(map(quoted_name, self.listed(self.object_name)))
            ending = self.accept("restart identity", "continue identity"), self.accept("cascade", "restrict")
            return "TRUNCATE TABLE" if tag == "TRUNCATE" else tag, spaced(tag, *options, names, *ending)
        if verb := self.accept("vacuum", "analyze", "analyse", "reindex", "comment"):
            return verb.replace("YSE", "YZE"), spaced(verb.replace("YSE", "YZE"), self._verbatim(";"))
        words = [self.key(ahead).upper() for ahead in range(4) if self.peek(ahead).kind == "word"]
        raise unsupported(" ".join(words[: 4 if words[1:2] == ["OR"] else 2]))

    def _verbatim(self, *stops: str) -> str:
        """Copy tokens that contain no expression and no type, up to one of `stops`."""
        quote = {"name": quoted_name, "string": quoted}
        found = [self.take() for _ in range(self.find(*stops))]
        return " ".join(quote.get(token.kind, str)(token.value) for token in found)

    def _storage_options(self) -> None:
        if self.accept("with"):
            self.enclosed(self._verbatim)
        if self.accept("tablespace"):
            self.name()

    def _create_table(self) -> tuple[str, str]:
        exists, self._table_name = self.accept("if not exists"), self.object_name()
        head = spaced("CREATE TABLE", exists, quoted_name(self._table_name))
        if self.key(self.find("as")) == "as":
            names = self.names() if self.key() == "(" else []
            self._storage_options()
            self.expect("as")
            sql = self.query().finished()[0]
            is_empty = self.accept("with no data", "with data") == "WITH NO DATA"
            if names or is_empty:
                sql = f"SELECT * FROM ({sql}) AS q{name_list(names) if names else ''}{' LIMIT 0' * is_empty}"
            return "SELECT", f"{head} AS {sql}"
        self.refuse("partition of", "of")
        # A check may name a column that is defined after it.
        start = self.at
        self.scope.add(self._table_name, [x for x in self.enclosed(lambda: self.listed(self._declared)) if x])
        self.at = start
        elements = self.enclosed(lambda: self.listed(self._element))
        self.refuse("partition by", "inherits", "on commit", "using")
        self._storage_options()
        return "CREATE TABLE", f"{head} ({', '.join(elements)})"

    def _declared(self) -> Value | None:
        """Skip an element of a table, and return the column that it defines."""
        self.refuse("like", "exclude using")
        column = None
        if self.key() not in _CONSTRAINTS:
            name = self.name()
            column = Value("", _SERIALS.get(self.key()) or self._column_type(), name=name)
        self.at += self.find(",", ";")
        return column

    def _column_type(self) -> Type:
        position, kind = self.peek().start + 1, self.type_name()
        if kind == NUMERIC:
            hint = f"Declare numeric(p,s) with at most {DIGITS_MAX} digits, or double precision."
            raise unsupported("a numeric column without a precision", hint, position)
        if kind.is_array or kind.name == "interval" or self.key() == "array":
            raise unsupported("an interval or array column", position=position)
        return kind

    def _element(self) -> str:
        if self.key() in _CONSTRAINTS:
            return self._constraint(is_column=False)
        name = self.name()
        if kind := _SERIALS.get(self.key()):
            self.take()
            parts = [{INT2: "smallserial", INT4: "serial", INT8: "bigserial"}[kind], "NOT NULL"]
        else:
            kind = self._column_type()
            parts = [_declaration(kind)]
        while self.key() not in (",", ")", ";") and self.peek().kind != "end":
            if self.accept("default"):
                parts.append(f"DEFAULT {self._default(kind, name)}")
            elif self.accept("collate"):
                self.collation()
            elif self.key() == "generated":
                parts.append(self._identity())
            else:
                parts.append(self.accept("not null", "null") or self._constraint(is_column=True))
        return spaced(quoted_name(name), *parts, _length_check(name, kind))

    def _default(self, kind: Type, column: str) -> str:
        scope, self.scope = self.scope, Scope()
        value = self.expression(Level.IS)
        self.scope = scope
        # The store converts the current time itself, and clients expect to see now().
        value = value if value.sql == "now()" and kind.category == "time" else assigned(value, kind, column)
        return value.bare or value.at(Level.ATOM)

    def _identity(self) -> str:
        self.refuse("generated always as (", hint="Generated columns are not available; use a view.")
        phrase = self.expect("generated always as identity", "generated by default as identity")
        return phrase + (f" ({self.enclosed(self._verbatim)})" if self.key() == "(" else "")

    def _constraint_name(self) -> str:
        if (name := self.name()).startswith(LENGTH_CHECK):
            raise PgError("42939", f'the prefix "{LENGTH_CHECK}" of constraint names is reserved')
        return quoted_name(name)

    def _constraint(self, *, is_column: bool) -> str:
        parts = ["CONSTRAINT", self._constraint_name()] if self.accept("constraint") else []
        self.refuse("unique nulls not distinct", "exclude")
        if is_column and (nullability := self.accept("not null", "null")):
            return nullability
        kind = self.expect("primary key", "unique", "check", "references" if is_column else "foreign key")
        parts.append(kind)
        self.accept("nulls distinct")
        if kind == "CHECK":
            parts.append(f"({self.enclosed(lambda: self.condition('CHECK'))})")
        elif not is_column:
            parts.append(name_list(self.names()))
        if kind in ("REFERENCES", "FOREIGN KEY"):
            parts.append("" if is_column else self.expect("references"))
            if (table := self.object_name()) != self._table_name:
                self.schema_of(table)
            parts += quoted_name(table), name_list(self.names()) if self.key() == "(" else ""
            self.refuse("match full", "match partial")
            self.accept("match simple")
            while event := self.accept("on delete", "on update"):
                parts += event, self.expect("no action", "restrict", "cascade", "set null", "set default")
        while attribute := self.accept(*_ATTRIBUTES):
            parts.append(attribute)
        return spaced(*parts)

    def _create_index(self, phrase: str) -> str:
        def key() -> str:
            value = scalar(self.expression())
            if self.is_name() and self.key() != "nulls":
                self.name()  # An operator class only chooses among index implementations.
            order = self.accept("asc", "desc"), self.accept("nulls first", "nulls last")
            return spaced(value.sql if value.sql == quoted_name(value.name) else f"({value.sql})", *order)

        options = self.accept("concurrently"), self.accept("if not exists")
        name = "" if self.key() == "on" else quoted_name(self.name())
        self.expect("on")
        self.accept("only")
        schema = self.schema_of(self.object_name())
        self.scope.add(schema.name, columns_of(schema))
        method = f"USING {quoted_name(self.name())}" if self.accept("using") else ""
        keys = f"({', '.join(self.enclosed(lambda: self.listed(key)))})"
        if self.accept("include"):
            self.names()
        self.refuse("nulls not distinct")
        self.accept("nulls distinct")
        self._storage_options()
        return spaced(phrase, *options, name, "ON", quoted_name(schema.name), method, keys, self.where())

    def _alter_table(self) -> str:
        exists = self.accept("if exists")
        self.accept("only")
        self._table_name = self.object_name()
        head = spaced("ALTER TABLE", exists, quoted_name(self._table_name))
        if exists and self._table_name not in self.schemas:
            self._verbatim(";")
            return f"{head} DROP CONSTRAINT IF EXISTS {quoted_name(LENGTH_CHECK)}"
        schema = self.schema_of(self._table_name)
        columns = self.scope.add(schema.name, columns_of(schema))
        return f"{head} {', '.join(self.listed(lambda: self._action(schema, columns)))}"

    def _action(self, schema: TableSchema, columns: list[Value]) -> str:
        if self.accept("add"):
            if self.key() in _CONSTRAINTS:
                return f"ADD {self._constraint(is_column=False)}"
            self.accept("column")
            exists, start = self.accept("if not exists"), self.at
            if (column := self._declared()) and all(column.name != x.name for x in columns):
                columns += Scope().add(schema.name, [column])
                self.scope.columns.append(columns[-1])
            self.at = start
            return spaced("ADD COLUMN", exists, self._element())
        if phrase := self.accept("drop constraint", "validate constraint", "alter constraint"):
            return spaced(phrase, self.accept("if exists"), self._constraint_name(), self._verbatim(",", ";"))
        if self.accept("drop column", "drop"):
            exists, name = self.accept("if exists"), quoted_name(self.name())
            return spaced("DROP COLUMN", exists, name, self.accept("cascade", "restrict"))
        if phrase := self.accept("rename to"):
            return f"{phrase} {quoted_name(self.name())}"
        if phrase := self.accept("rename constraint"):
            return spaced(phrase, self._constraint_name(), self.expect("to"), self._constraint_name())
        if self.accept("rename column", "rename"):
            old, _, new = self.name(), self.expect("to"), self.name()
            actions = [f"RENAME COLUMN {quoted_name(old)} TO {quoted_name(new)}"]
            if check := _existing_check(schema, old):
                actions.append(f"RENAME CONSTRAINT {check} TO {_check_name(new)}")
            return ", ".join(actions)
        if self.accept("alter column", "alter"):
            return self._alter_column(self.scope.column("", self.name(), self.peek(-1).start + 1), schema)
        if self.key() not in ("owner", "set", "cluster"):
            raise unsupported(f"ALTER TABLE ... {self.take().value.upper():.60}")
        return self._verbatim(",", ";")

    def _alter_column(self, column: Value, schema: TableSchema) -> str:
        head = f"ALTER COLUMN {column.sql}"
        if self.accept("set default"):
            return f"{head} SET DEFAULT {self._default(column.type, column.name)}"
        if not self.accept("set data type", "type"):
            return spaced(head, self._verbatim(",", ";"))
        kind = self._column_type()
        if self.accept("collate"):
            self.collation()
        value = assigned(self.expression() if self.accept("using") else column, kind, column.name)
        using = "" if value.sql == column.sql else f"USING {value.sql}"
        actions: Sequence[str] = (
            (old := _existing_check(schema, column.name)) and f"DROP CONSTRAINT {old}",
            spaced(head, "TYPE", _declaration(kind), using),
            (check := _length_check(column.name, kind)) and f"ADD {check}",
        )
        return ", ".join(filter(None, actions))


def _declaration(kind: Type) -> str:
    """Name a type so that the store records what PostgreSQL's clients will ask for."""
    if kind.stored != "text":
        return kind.stored
    return f"{kind.name}({kind.length})" if kind.length else kind.name


def _check_name(column: str) -> str:
    return quoted_name(LENGTH_CHECK + column)


def _existing_check(schema: TableSchema, column: str) -> str:
    """Find a length check by its column, which another client may have renamed."""
    checks = (x for x in schema.constraints if x.name.startswith(LENGTH_CHECK) and column in x.columns)
    return next((quoted_name(each.name) for each in checks), "")


def _length_check(column: str, kind: Type) -> str:
    if kind.category != "string" or not kind.length:
        return ""
    return f"CONSTRAINT {_check_name(column)} CHECK (length({quoted_name(column)}) <= {kind.length})"
