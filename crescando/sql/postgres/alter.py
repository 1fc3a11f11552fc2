"""Parses ALTER TABLE. The actions are translated in the order in which PostgreSQL applies them.

An expression is thus typed by the columns as its pass sees them, and the store cannot fall back on the
written order, in which it accepts more than PostgreSQL.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from crescando.constraints import LENGTH_CHECK, Check
from crescando.errors import PostgresError
from crescando.schema import ColumnDef, TableSchema, dependent_views
from crescando.sql.postgres import literals
from crescando.sql.postgres.cursor import Scope, spaced
from crescando.sql.postgres.defaults import default_sql, written_default
from crescando.sql.postgres.elements import (
    CONSTRAINTS,
    SERIALS,
    Elements,
    check_name,
    declaration,
    length_check,
)
from crescando.sql.postgres.literals import quoted_name, unsupported
from crescando.sql.postgres.types import Type, type_of
from crescando.sql.postgres.values import Value, assigned

_DROP, _TYPE, _COLUMN, _NOT_NULL, _CONSTRAINT, _OTHER, _RENAME = range(7)
_COLUMN_PASSES = {
    "drop": _DROP,
    "type": _TYPE,
    "set data": _TYPE,
    "set not": _NOT_NULL,
    "set default": _CONSTRAINT,
    "add": _CONSTRAINT,
}


@dataclass
class _Table:
    """What the translator must know of a table after the actions so far.

    Attributes
    ----------
    types : dict
        The current type of each column.
    defaults : dict
        The columns that still have their stored default.
    required, serials, identities : set
        The names of the NOT NULL, serial and identity columns.
    key : tuple
        The primary key, unless it was dropped.
    checks : list
        The stored checks that were not dropped.
    """

    schema: TableSchema
    types: dict[str, Type]
    defaults: dict[str, ColumnDef]
    required: set[str]
    serials: set[str]
    identities: set[str]
    key: tuple[str, ...]
    checks: list[Check]

    @classmethod
    def of(cls, schema: TableSchema) -> _Table:
        columns = schema.columns
        generated = {each.name for each in columns if each.identity}
        serials = {each.name for each in columns if each.is_serial}
        return cls(
            schema,
            {each.name: type_of(each) for each in columns},
            {each.name: each for each in columns if each.default},
            {each.name for each in columns if not each.nullable},
            serials,
            generated - serials,
            schema.primary_key,
            [each for each in schema.enforced if isinstance(each, Check)],
        )

    def drop(self, name: str) -> None:
        self.types.pop(name, None)
        self.defaults.pop(name, None)
        self.checks = [each for each in self.checks if name not in each.columns]
        for names in (self.required, self.serials, self.identities):
            names.discard(name)


class Alterations(Elements):
    """The part of the parser that reads ALTER TABLE."""

    def _alter_table(self) -> str:
        exists = self.accept("if exists")
        self.accept("only")
        self._table_name = self.object_name()
        head = spaced("ALTER TABLE", exists, quoted_name(self._table_name))
        if exists and self._table_name not in self.schemas:
            self._verbatim(";")
            return f"{head} DROP CONSTRAINT IF EXISTS {quoted_name(LENGTH_CHECK)}"
        table = _Table.of(self.schema_of(self._table_name))
        found, end, actions = self.listed(self._skip_action), self.at, []
        # PostgreSQL allows RENAME only alone. The store applies such a statement as it is written.
        if all(order != _RENAME for order, _, _ in found):
            found.sort()
        additions = [start for order, start, _ in found if order == _COLUMN]
        for order, start, stop in found:
            while order == _COLUMN and additions:  # The constraints of a new column can name a later one.
                self.at = additions.pop(0)
                self._declare(table)
            self.at = start
            actions.append(self._action(table))
            if self.at != stop:
                raise self.error()
        self.at = end
        return f"{head} {', '.join(actions)}"

    def _skip_action(self) -> tuple[int, int, int]:
        """Return the pass of the next action, and the positions of its start and end."""
        start, stop = self.at, self.at + self.find(",", ";")
        if self.accept("add"):
            order = _CONSTRAINT if self.key() in CONSTRAINTS else _COLUMN
        elif self.key(1) != "constraint" and self.accept("alter column", "alter"):
            order = _COLUMN_PASSES.get(
                self.key(1), _COLUMN_PASSES.get(f"{self.key(1)} {self.key(2)}", _OTHER)
            )
        else:
            order = {"drop": _DROP, "rename": _RENAME}.get(self.key(), _OTHER)
        self.at = stop
        return order, start, stop

    def _declare(self, table: _Table) -> None:
        """Note the column that ADD COLUMN defines."""
        self.expect("add column", "add")
        self.accept("if not exists")
        words = {self.key(ahead) for ahead in range(1, self.find(",", ";"))}
        is_serial = self.key(1) in SERIALS
        if (column := self._declared()) is None or column.name in table.types:
            return
        table.types[column.name] = column.type
        if is_serial or "generated" in words:
            (table.serials if is_serial else table.identities).add(column.name)
        if is_serial or words & {"generated", "primary"} or {"not", "null"} <= words:
            table.required.add(column.name)

    def _see(self, types: Mapping[str, Type]) -> None:
        """Make these the columns that expressions can name."""
        self.scope = Scope()
        self.scope.add(self._table_name, [Value("", kind, name=name) for name, kind in types.items()])

    def _action(self, table: _Table) -> str:
        if self.accept("add"):
            self._see(table.types)
            if self.key() in CONSTRAINTS:
                return f"ADD {self._constraint(is_column=False)}"
            self.accept("column")
            return spaced("ADD COLUMN", self.accept("if not exists"), self._element())
        if phrase := self.accept("validate constraint", "alter constraint"):
            return spaced(phrase, self._constraint_name(), self._verbatim(",", ";"))
        if phrase := self.accept("drop constraint", "drop column", "drop"):
            return self._drop(table, is_constraint=phrase == "DROP CONSTRAINT")
        if self.accept("rename"):
            return self._rename(table.schema)
        if self.accept("alter column", "alter"):
            self._see(table.types)
            return self._alter_column(self.scope.column("", self.name(), self.peek(-1).start + 1), table)
        if self.key() not in ("owner", "set", "cluster"):
            raise unsupported(f"ALTER TABLE ... {self.take().value.upper():.60}")
        return self._verbatim(",", ";")

    def _drop(self, table: _Table, *, is_constraint: bool) -> str:
        exists = self.accept("if exists")
        if is_constraint:
            target = self._constraint_name()
            table.key = () if target == quoted_name(table.schema.key_name) else table.key
            table.checks = [each for each in table.checks if quoted_name(each.name) != target]
        elif (name := self.name()) in table.key:
            raise unsupported("dropping a column of the primary key", "Drop the constraint first.")
        else:
            target = quoted_name(name)
            table.drop(name)
        # Without the word, the store would let a later action replace what another object depends on.
        behavior = self.accept("cascade", "restrict") or "RESTRICT"
        return spaced("DROP CONSTRAINT" if is_constraint else "DROP COLUMN", exists, target, behavior)

    def _rename(self, schema: TableSchema) -> str:
        if self.accept("to"):
            self._require_no_view(schema, None, "renaming a table")
            if (new := self.name()) == schema.name:
                raise PostgresError("42P07", f'relation "{new}" already exists')
            return f"RENAME TO {quoted_name(new)}"
        if self.accept("constraint"):
            old, _, new = self._constraint_name(), self.expect("to"), self._constraint_name()
            if new == old:
                raise PostgresError("42710", f"constraint {new} already exists")
            return f"RENAME CONSTRAINT {old} TO {new}"
        self.accept("column")
        old, _, new = self.name(), self.expect("to"), self.name()
        self._require_no_view(schema, [old], "renaming a column")
        actions = [f"RENAME COLUMN {quoted_name(old)} TO {quoted_name(new)}"]
        if check := _existing_check(schema, old):
            actions.append(f"RENAME CONSTRAINT {check} TO {check_name(new)}")
        return ", ".join(actions)

    def _require_no_view(self, schema: TableSchema, columns: list[str] | None, what: str) -> None:
        for view in dependent_views(self.schemas.values(), schema.name, columns)[:1]:
            raise unsupported(f'{what} that view "{view.name}" uses', "Drop the view first.")

    def _alter_column(self, column: Value, table: _Table) -> str:
        head, name = f"ALTER COLUMN {column.sql}", column.name
        if self.accept("set data type", "type"):
            return self._change_type(column, table)
        if phrase := self.accept("set default", "drop default"):
            if name in table.identities:
                raise PostgresError(
                    "42601", f'column "{name}" is an identity column', hint="Use DROP IDENTITY."
                )
            table.defaults.pop(name, None)
            table.serials.discard(name)
            return spaced(head, phrase, self._default(column.type, name) if phrase == "SET DEFAULT" else "")
        if phrase := self.accept("set not null", "drop not null"):
            if phrase == "SET NOT NULL":
                table.required.add(name)
            elif name in table.serials:
                raise unsupported("a serial column that allows NULL", "Drop its default first.")
            else:
                table.required.discard(name)
            return f"{head} {phrase}"
        if self.accept("add"):
            if name not in table.required:
                raise PostgresError(
                    "55000", f'column "{name}" must be declared NOT NULL before identity can be added'
                )
            table.identities.add(name)
            return f"{head} ADD {self._identity()}"
        if phrase := self.accept("drop identity if exists", "drop identity"):
            table.identities.discard(name)
            if name in table.serials and phrase.endswith("EXISTS"):
                return f"{head} SET NOT NULL"  # No effect, since PostgreSQL sees a default.
            return f"{head} {phrase}"
        if self.accept("restart with", "restart"):
            value = self._verbatim(",", ";").replace(" ", "")
            if value and column.type.is_integer:
                literals.reader(column.type)(
                    column.type, value
                )  # The store also accepts the first one beyond.
            return spaced(head, "RESTART", value)
        return spaced(head, self._verbatim(",", ";"))

    def _change_type(self, column: Value, table: _Table) -> str:
        head, name, schema = f"ALTER COLUMN {column.sql}", column.name, table.schema
        before = {each.name: type_of(each) for each in schema.columns}
        if before.setdefault(name, column.type) != column.type:
            raise PostgresError("0A000", f'cannot alter type of column "{name}" twice')
        self._require_no_view(schema, [name], "changing the type of a column")
        kind = table.types[name] = self._column_type()
        if name in table.serials and not kind.is_integer:
            raise unsupported(f"a serial column of type {kind}", "Drop its default first.")
        if not kind.is_integer and any(
            x.name == name and x.identity and not x.is_serial for x in schema.columns
        ):
            raise PostgresError("22023", "identity column type must be smallint, integer, or bigint")
        for check in table.checks if {kind.category, column.type.category} == {"string", "time"} else ():
            # The store would read its literals as the new type.
            if name in check.columns and "'" in check.expression:
                hint = "Drop it and add it again in the same statement."
                raise unsupported(f'converting check "{check.name}" to type {kind}', hint)
        if self.accept("collate"):
            self.collation()
        self._see(before)
        value = assigned(self.expression() if self.accept("using") else column, kind, name)
        default = ""
        if (stored := table.defaults.get(name)) and kind != column.type:
            default = default_sql(written_default(stored, self.inputs), kind, name)
        actions = (
            (old := _existing_check(schema, name)) and f"DROP CONSTRAINT IF EXISTS {old}",
            spaced(head, "TYPE", declaration(kind), "" if value.sql == column.sql else f"USING {value.sql}"),
            default and f"{head} SET DEFAULT {default}",
            (check := length_check(name, kind)) and f"ADD {check}",
        )
        return ", ".join(filter(None, actions))


def _existing_check(schema: TableSchema, column: str) -> str:
    """Find a length check by its column, which another client may have renamed."""
    checks = (x for x in schema.constraints if x.name.startswith(LENGTH_CHECK) and column in x.columns)
    return next((quoted_name(each.name) for each in checks), "")
