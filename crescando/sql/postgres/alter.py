"""Parses ALTER TABLE. The actions are bound in the order in which PostgreSQL applies them.

An expression is thus typed by the columns as its pass sees them, and the store cannot fall back on the
written order, in which it accepts more than PostgreSQL.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from crescando.constraints import Check
from crescando.errors import PostgresError
from crescando.schema import ColumnDef, TableSchema, dependent_views
from crescando.sql.parser import parse
from crescando.sql.postgres import literals
from crescando.sql.postgres.defaults import default_sql, written_default
from crescando.sql.postgres.elements import (
    CONSTRAINTS,
    SEQUENCE_OPTIONS,
    Element,
    Elements,
    Part,
    bound,
    bound_default,
    column_declaration,
)
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.scope import Scope, spaced, stored_sql
from crescando.sql.postgres.types import Type, type_of
from crescando.sql.postgres.values import Value, assigned, converted
from crescando.sql.postgres.writes import Binder
from crescando.sql.printer import quoted_name
from crescando.sql.tree import BINARY, Node

_DROP, _TYPE, _COLUMN, _NOT_NULL, _CONSTRAINT, _OTHER, _RENAME = range(7)

# fmt: off
_IGNORED = (
    "owner to", "cluster", "set (", "set access", "set logged", "set schema", "set tablespace",
    "set unlogged", "set without",
)
_UNSUPPORTED = (
    "attach", "detach", "disable", "enable", "force", "inherit", "no", "not", "of", "options",
    "replica", "reset",
)
# fmt: on
_COLUMN_SETTINGS = [
    f"set {x}" for x in ("(", "compression", "generated", "statistics", "storage", *SEQUENCE_OPTIONS)
]


@dataclass
class _Table:
    """What the binder must know of a table after the actions so far.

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

    binder: Binder
    schema: TableSchema
    types: dict[str, Type]
    defaults: dict[str, ColumnDef]
    required: set[str]
    serials: set[str]
    identities: set[str]
    key: tuple[str, ...]
    checks: list[Check]

    @classmethod
    def of(cls, binder: Binder, schema: TableSchema) -> _Table:
        columns = schema.columns
        generated = {each.name for each in columns if each.identity}
        serials = {each.name for each in columns if each.is_serial}
        return cls(
            binder,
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

    def declare(self, column: Element) -> None:
        """Note a column that ADD COLUMN defines."""
        if column.type is None or column.name in self.types:
            return
        self.types[column.name] = column.type
        if column.default and column.type.category == "string":  # It must fit even if the table is empty.
            value = self.see({}).expression(column.default)
            stored_sql(assigned(value, column.type, column.name).node)
        if column.is_serial or column.is_identity:
            (self.serials if column.is_serial else self.identities).add(column.name)
        if column.is_required:
            self.required.add(column.name)

    def see(self, types: Mapping[str, Type]) -> Binder:
        """Return the binder, with these as the columns that expressions can name."""
        self.binder.scope = Scope()
        self.binder.scope.add(self.schema.name, [Value.of(kind, name) for name, kind in types.items()])
        return self.binder


class _Action(NamedTuple):
    """An action with its pass, and the column that it adds."""

    order: int
    write: Callable[[_Table], str]
    column: Element | None = None


_ColumnAction = Callable[[_Table, Value], str]


class Alterations(Elements):
    """The part of the parser that reads ALTER TABLE."""

    def _alter_table(self, schemas: Mapping[str, TableSchema] | None) -> Part:
        exists = self.accept("if exists").upper()
        self.accept("only")
        position = self.peek().start + 1
        name = self._table_name = self.object_name()
        head = spaced("ALTER TABLE", exists, quoted_name(name))
        if exists and schemas is not None and name not in schemas:  # Even unsupported actions are skipped.
            self.verbatim(";")
            return f"{head} DROP CONSTRAINT IF EXISTS {quoted_name(name)}"
        actions = self.listed(self._action)
        # PostgreSQL allows RENAME only alone. The store applies such a statement as it is written.
        if all(each.order != _RENAME for each in actions):
            actions.sort(key=lambda each: each.order)

        def write(binder: Binder) -> str:
            table, written = _Table.of(binder, binder.schema_of(name, position)), []
            additions = [each.column for each in actions if each.column]
            for action in actions:
                while action.column and additions:  # The constraints of a new column can name a later one.
                    table.declare(additions.pop(0))
                written.append(action.write(table))
            return f"{head} {', '.join(written)}"

        return write

    def _action(self) -> _Action:
        if self.accept("add"):
            is_column = self.key() not in CONSTRAINTS
            self.accept("column")
            head = spaced("ADD COLUMN", self.accept("if not exists").upper()) if is_column else "ADD"
            element = self._element()
            return _Action(
                _COLUMN if is_column else _CONSTRAINT,
                lambda table: bound(table.see(table.types), head, *element.parts),
                element if is_column else None,
            )
        if phrase := self.accept("drop constraint", "drop column", "drop"):
            return _Action(_DROP, self._drop(is_constraint=phrase == "drop constraint"))
        if self.accept("rename"):
            return _Action(_RENAME, self._rename())
        if phrase := self.accept("validate constraint", "alter constraint"):
            sql = spaced(phrase.upper(), self._constraint_name(), self.verbatim(",", ";"))
        elif self.accept("alter column", "alter"):
            position, name = self.peek().start + 1, self.name()
            order, write = self._alter_column()
            return _Action(
                order, lambda table: write(table, table.see(table.types).scope.column("", name, position))
            )
        elif self.key() in _UNSUPPORTED:
            raise self.unsupported(f"ALTER TABLE ... {self.key().upper()}")
        else:
            self.require(*_IGNORED)
            sql = self.verbatim(",", ";")
        return _Action(_OTHER, lambda _: sql)

    def _drop(self, *, is_constraint: bool) -> Callable[[_Table], str]:
        exists = self.accept("if exists").upper()
        name = "" if is_constraint else self.name()
        target = self._constraint_name() if is_constraint else quoted_name(name)
        # Without the word, the store would let a later action replace what another object depends on.
        behavior = self.accept("cascade", "restrict").upper() or "RESTRICT"

        def write(table: _Table) -> str:
            if is_constraint:
                table.key = () if target == quoted_name(table.schema.key_name) else table.key
                table.checks = [each for each in table.checks if quoted_name(each.name) != target]
            elif name in table.key:
                raise unsupported("dropping a column of the primary key", "Drop the constraint first.")
            else:
                table.drop(name)
            return spaced("DROP CONSTRAINT" if is_constraint else "DROP COLUMN", exists, target, behavior)

        return write

    def _rename(self) -> Callable[[_Table], str]:
        if self.accept("to"):
            return partial(_rename_table, self.name())
        if self.accept("constraint"):
            old, _, new = self._constraint_name(), self.expect("to"), self._constraint_name()
            return partial(_rename_constraint, old, new)
        self.accept("column")
        old, _, new = self.name(), self.expect("to"), self.name()
        return partial(_rename_column, old, new)

    def _alter_column(self) -> tuple[int, _ColumnAction]:
        if self.accept("set data type", "type"):
            kind = self._column_type()
            if self.key() == "collate":
                self.collation()
            return _TYPE, partial(_change_type, kind, self.expression() if self.accept("using") else None)
        if self.accept("set default"):
            return _CONSTRAINT, partial(_change_default, self.expression())
        if self.accept("drop default"):
            return _DROP, partial(_change_default, None)
        if phrase := self.accept("set not null", "drop not null"):
            is_required = phrase == "set not null"
            return _NOT_NULL if is_required else _DROP, partial(_change_nullability, is_required)
        if self.accept("add"):
            return _CONSTRAINT, partial(_add_identity, self._identity())
        if phrase := self.accept("drop identity if exists", "drop identity"):
            return _DROP, partial(_drop_identity, phrase.upper())
        if self.accept("restart with", "restart"):
            return _OTHER, partial(_restart, self.verbatim(",", ";").replace(" ", ""))
        self.require("drop expression", "reset", "options", *_COLUMN_SETTINGS)
        sql = self.verbatim(",", ";")
        return _OTHER, lambda _, column: f"ALTER COLUMN {quoted_name(column.name)} {sql}"


def _rename_table(new: str, table: _Table) -> str:
    if new == table.schema.name:
        raise PostgresError("42P07", f'relation "{new}" already exists')
    return f"RENAME TO {quoted_name(new)}"


def _rename_constraint(old: str, new: str, _table: _Table) -> str:
    if new == old:
        raise PostgresError("42710", f"constraint {new} already exists")
    return f"RENAME CONSTRAINT {old} TO {new}"


def _rename_column(old: str, new: str, _table: _Table) -> str:
    return f"RENAME COLUMN {quoted_name(old)} TO {quoted_name(new)}"


def _change_default(node: Node | None, table: _Table, column: Value) -> str:
    if (name := column.name) in table.identities:
        raise PostgresError("42601", f'column "{name}" is an identity column', hint="Use DROP IDENTITY.")
    table.defaults.pop(name, None)
    table.serials.discard(name)
    action = f"SET DEFAULT {bound_default(node, column.type, name, table.binder)}" if node else "DROP DEFAULT"
    return f"ALTER COLUMN {quoted_name(column.name)} {action}"


def _change_nullability(is_required: bool, table: _Table, column: Value) -> str:
    if is_required:
        table.required.add(column.name)
    elif column.name in table.serials:
        raise unsupported("a serial column that allows NULL", "Drop its default first.")
    else:
        table.required.discard(column.name)
    return f"ALTER COLUMN {quoted_name(column.name)} {'SET' if is_required else 'DROP'} NOT NULL"


def _add_identity(clause: str, table: _Table, column: Value) -> str:
    if column.name not in table.required:
        message = f'column "{column.name}" must be declared NOT NULL before identity can be added'
        raise PostgresError("55000", message)
    table.identities.add(column.name)
    return f"ALTER COLUMN {quoted_name(column.name)} ADD {clause}"


def _drop_identity(phrase: str, table: _Table, column: Value) -> str:
    table.identities.discard(column.name)
    if column.name in table.serials and phrase.endswith("EXISTS"):
        phrase = "SET NOT NULL"  # No effect, since PostgreSQL sees a default.
    return f"ALTER COLUMN {quoted_name(column.name)} {phrase}"


def _restart(value: str, _table: _Table, column: Value) -> str:
    if value and column.type.is_integer:  # The store also accepts the first value beyond the type.
        literals.reader(column.type)(column.type, value)
    return spaced("ALTER COLUMN", quoted_name(column.name), "RESTART", value)


def _change_type(kind: Type, using: Node | None, table: _Table, column: Value) -> str:
    head, name, schema = f"ALTER COLUMN {quoted_name(column.name)}", column.name, table.schema
    before = {each.name: type_of(each) for each in schema.columns}
    if before.setdefault(name, column.type) != column.type:
        raise PostgresError("0A000", f'cannot alter type of column "{name}" twice')
    for view in dependent_views(table.binder.schemas.values(), schema.name, [name])[:1]:
        raise unsupported(
            f'changing the type of a column that view "{view.name}" uses', "Drop the view first."
        )
    table.types[name] = kind
    if name in table.serials and not kind.is_integer:
        raise unsupported(f"a serial column of type {kind}", "Drop its default first.")
    if not kind.is_integer and any(x.name == name and x.identity and not x.is_serial for x in schema.columns):
        raise PostgresError("22023", "identity column type must be smallint, integer, or bigint")
    for check in table.checks if {kind.category, column.type.category} == {"string", "time"} else ():
        # The store would read its literals as the new type.
        if name in check.columns and "'" in check.expression:
            hint = "Drop it and add it again in the same statement."
            raise unsupported(f'converting check "{check.name}" to type {kind}', hint)
    for check in table.checks if {kind.category, column.type.category} == {"bool", "number"} else ():
        if _has_constant_operand(check, name):  # The store would compare a boolean with a number.
            message = f'operator does not exist: check "{check.name}" cannot apply to type {kind}'
            raise PostgresError("42883", message, hint="Drop the check first.")
    value = assigned(table.see(before).expression(using) if using else column, kind, name)
    if value.literal and kind.is_integer:  # A constant must fit even if the table is empty.
        value = converted(value, kind)
    default = ""
    if (stored := table.defaults.get(name)) and kind != column.type:
        default = default_sql(written_default(stored, table.binder.inputs), kind, name)
    actions = (
        spaced(
            head,
            "TYPE",
            column_declaration(kind),
            "" if value.node.equals(column.node) else f"USING {stored_sql(value.node)}",
        ),
        default and f"{head} SET DEFAULT {default}",
    )
    return ", ".join(filter(None, actions))


def _has_constant_operand(check: Check, column: str) -> bool:
    """Return whether a check compares or computes a column with a constant."""
    operators = (
        x for x in parse(f"SELECT {check.expression}").tree.walk() if x.key in (*BINARY, "in", "between")
    )
    return any(
        any(x.key == "column" and x.name == column and x.parent is node for x in node.walk())
        and any(x.key == "literal" for x in node.walk())
        for node in operators
    )
