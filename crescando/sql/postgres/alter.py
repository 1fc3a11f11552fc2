"""Binds ALTER TABLE. The actions are put into the order in which PostgreSQL applies them.

An expression is thus typed by the columns as its pass sees them. The written order applies only to statements
that PostgreSQL rejects: those that combine RENAME with other actions and, in an embedded session, those that
change a column or constraint in an earlier pass than the one that adds it.
"""

from collections.abc import Mapping, Sequence

from crescando.catalog.constraints import Check, ForeignKey
from crescando.catalog.originals import template_for
from crescando.errors import PostgresError
from crescando.schema import TableSchema, dependent_views
from crescando.sql.parser.alterations import PASSES, is_rename
from crescando.sql.postgres import literals
from crescando.sql.postgres.defaults import default_of, parse_stored, written_default
from crescando.sql.postgres.deparse import constants
from crescando.sql.postgres.elements import bind_column_default, bind_element, row_expression, stored
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.scope import Scope, position_of
from crescando.sql.postgres.statement_binder import StatementBinder
from crescando.sql.postgres.type_ddl import require_no_type
from crescando.sql.postgres.types import Type, type_of
from crescando.sql.postgres.values import Value, assigned, cast, converted, resolved
from crescando.sql.tree import BINARY, Node, identifier


def bind_alteration(node: Node, binder: StatementBinder) -> None:
    """Bind the actions in place."""
    if node.args["may_be_missing"] and node.name not in binder.schemas:
        binder.used[node.name], node.args["expressions"] = None, []
        return
    if node.value is not None:
        raise node.value
    table, actions = _Table(binder, binder.schema_of(node.name, position_of(node.this))), node.expressions
    if not (
        any(map(is_rename, actions)) or (binder.system is None and _changes_addition(actions, table.schema))
    ):
        actions = sorted(actions, key=lambda each: PASSES[each.key])
    additions = [each for each in actions if each.key == "add column"]
    for action in actions:
        while (
            action.key == "add column" and additions
        ):  # The constraints of a new column can name a later one.
            table.declare(additions.pop(0))
        table.bind(action)
    node.args["expressions"] = table.actions


def _changes_addition(actions: Sequence[Node], schema: TableSchema) -> bool:
    """Return whether an action needs a column or constraint that a later pass adds."""
    added = {("column", name): -1 for name in schema.column_names}
    added |= {("constraint", name): -1 for name in schema.constraint_names}
    for action in actions:
        if action.key in ("primary key", "unique", "check", "foreign key"):
            added.setdefault(("constraint", action.text("name")), PASSES[action.key])
        elif action.key == "add column":
            added.setdefault(("column", action.name), PASSES[action.key])
        elif not action.args.get("may_be_missing"):
            kind = "constraint" if action.key.endswith(" constraint") else "column"
            if added.get((kind, action.name), -1) > PASSES[action.key]:
                return True
    return False


class _Table:
    """What the binder must know of a table after the actions so far.

    Attributes
    ----------
    actions : list
        The bound actions.
    types : dict
        The current type of each column.
    stored_names : dict
        For each column that the statement has not added, its name in the stored table.
    defaults : dict
        The columns that still have their stored default.
    required, serials, identities : set
        The names of the NOT NULL, serial and identity columns.
    key : tuple
        The primary key, unless it was dropped.
    checks : list
        The stored checks that were not dropped.
    """

    def __init__(self, binder: StatementBinder, schema: TableSchema) -> None:
        schema = schema.without_domain_rules()
        self.binder, self.schema, self.actions = binder, schema, list[Node]()
        self.types = {each.name: type_of(each) for each in schema.columns}
        self.stored_names = {name: name for name in self.types}
        self.defaults = {each.name: each for each in schema.columns if each.default}
        self.required = {each.name for each in schema.columns if not each.nullable}
        self.serials = {each.name for each in schema.columns if each.is_serial}
        self.identities = {each.name for each in schema.columns if each.identity} - self.serials
        self.key = schema.declared_key
        self.checks = [each for each in schema.established if isinstance(each, Check)]

    def declare(self, column: Node) -> None:
        """Note a column that ADD COLUMN defines."""
        name, args = column.name, column.args
        if name in self.types:
            return
        kind = self.types[name] = type_of(args["to"].value)
        if "default" in args and kind.category == "string":  # It must fit even if the table is empty.
            resolved(assigned(self._see({}).expression(args["default"]), kind, name).node)
        if "identity" in args:
            (self.serials if args.get("is_serial") else self.identities).add(name)
        if args["is_required"] or any(each.key == "primary key" for each in column.expressions):
            self.required.add(name)

    def bind(self, action: Node) -> None:
        """Bind the next action, and raise where PostgreSQL is stricter than the store."""
        self.actions.append(action)
        name = action.name
        match action.key:
            case "add column" | "check" | "foreign key":
                bind_element(action, self.schema.name, self._see(self.types))
            case "drop column":
                if name in self.key:
                    # The column's own foreign keys go first, since they may reference the primary key.
                    own = (
                        x for x in self.schema.constraints if isinstance(x, ForeignKey) and name in x.columns
                    )
                    for constraint in (*(each.name for each in own), self.schema.key_name):
                        args = {**action.args, "this": identifier(constraint), "may_be_missing": True}
                        self.actions.insert(-1, Node("drop constraint", **args))
                    self.key = ()
                self.types.pop(name, None)
                self.stored_names.pop(name, None)
                self.defaults.pop(name, None)
                self.checks = [each for each in self.checks if name not in each.columns]
                for names in (self.required, self.serials, self.identities):
                    names.discard(name)
            case "drop constraint":
                self.key = () if name == self.schema.key_name else self.key
                self.checks = [each for each in self.checks if each.name != name]
            case "rename" if action.text("to") == self.schema.name:
                raise PostgresError("42P07", f'relation "{self.schema.name}" already exists')
            case "rename":
                require_no_type(action.text("to"), self.binder)
            case "rename column":
                self._rename(name, action.text("to"))
            case "rename constraint" if action.text("to") == name:
                raise PostgresError("42710", f'constraint "{name}" already exists')
            case "set placement":
                pass
            case key if name and not is_rename(action) and not key.endswith(" constraint"):
                self._alter(self._see(self.types).scope.column("", name, position_of(action.this)), action)

    def _rename(self, old: str, new: str) -> None:
        """Let later actions use a column's new name. The store reports a missing or duplicate one."""
        if old in self.types:
            self.types[new] = self.types.pop(old)
        if old in self.stored_names:
            self.stored_names[new] = self.stored_names.pop(old)
        if old in self.defaults:
            self.defaults[new] = self.defaults.pop(old)
        for names in (self.required, self.serials, self.identities):
            if old in names:
                names.remove(old)
                names.add(new)
        self.key = tuple(new if each == old else each for each in self.key)

    def _see(self, types: Mapping[str, Type]) -> StatementBinder:
        """Return the binder, with these as the columns that expressions can name."""
        self.binder.scope = Scope()
        self.binder.scope.add(self.schema.name, [Value.of(kind, name) for name, kind in types.items()])
        return self.binder

    def _alter(self, column: Value, action: Node) -> None:
        name, args = column.name, action.args
        match action.key:
            case "set default" | "drop default":
                if name in self.identities:
                    raise PostgresError(
                        "42601", f'column "{name}" is an identity column', hint="Use DROP IDENTITY."
                    )
                self.defaults.pop(name, None)
                self.serials.discard(name)
                if "default" in args:
                    bind_column_default(action, column.type, self.schema.name, self.binder)
            case "set not null":
                self.required.add(name)
            case "drop not null":
                self.required.discard(name)
            case "add identity":
                if name not in self.required:
                    message = f'column "{name}" must be declared NOT NULL before identity can be added'
                    raise PostgresError("55000", message)
                self.identities.add(name)
            case "drop identity":
                self.identities.discard(name)
                if name in self.serials and args["may_be_missing"]:
                    action.key = "ignored"  # PostgreSQL sees a default.
            case "restart" if action.value is not None and column.type.is_integer:
                # The store also accepts the first value beyond the type.
                literals.reader(column.type)(column.type, str(action.value))
            case "set type":
                self._change_type(column, type_of(args["to"].value), action)

    def _change_type(self, column: Value, kind: Type, action: Node) -> None:
        name, schema, using = column.name, self.schema, action.args["using"]
        before = {each.name: type_of(each) for each in schema.columns}
        stored_name = self.stored_names.get(name)
        if stored_name and before[stored_name] != column.type:
            raise PostgresError("0A000", f'cannot alter type of column "{name}" twice')
        self._require_convertible(column, kind)
        self.types[name] = kind
        binder = self._see(before)  # USING is evaluated on the stored rows.
        old = binder.scope.column("", stored_name, position_of(action.this)) if stored_name else column
        value = assigned(binder.expression(using) if using else old, kind, name)
        if value.literal and kind.is_integer:  # A constant must fit even if the table is empty.
            value = converted(value, kind)
        needs_conversion = (using or stored_name) and not value.node.equals(old.node)
        action.args["using"] = row_expression(value.node) if needs_conversion else None
        if sql := next((each.generated for each in schema.columns if each.name == name), ""):
            if using:
                raise PostgresError("42611", f'cannot specify USING for generated column "{name}"')
            action.args["generated"] = stored(
                assigned(cast(Node("stored", -1, sql), column.type), kind, name).node
            )
            if template := template_for(schema.originals, sql, name):
                template = f"({template})::{constants.type_name(column.type)}"
                self.binder.inputs.originals.append((name, action.args["generated"].value, template))
        if name in self.defaults and kind != column.type:
            default = default_of(written_default(self.defaults[name], self.binder.inputs), kind, name)
            self.actions.append(Node("set default", this=action.this, default=stored(default)))
            if template := template_for(schema.originals, self.defaults[name].default, name):
                self.binder.inputs.originals.append((name, stored(default).value, template))

    def _require_convertible(self, column: Value, kind: Type) -> None:
        """Raise if a view, an identity or a check keeps a column from getting a type."""
        name, schema, categories = column.name, self.schema, {kind.category, column.type.category}
        for view in dependent_views(self.binder.schemas.values(), schema.name, [name])[:1]:
            raise unsupported(
                f'changing the type of a column that view "{view.name}" uses', "Drop the view first."
            )
        if not kind.is_integer and any(
            x.name == name and x.identity and not x.is_serial for x in schema.columns
        ):
            raise PostgresError("22023", "identity column type must be smallint, integer, or bigint")
        for check in (each for each in self.checks if name in each.columns):
            # The store would read its literals as the new type, or compare a boolean with a number.
            if categories == {"string", "time"} and "'" in check.expression:
                hint = "Drop it and add it again in the same statement."
                raise unsupported(f'converting check "{check.name}" to type {kind}', hint)
            is_incomparable = categories == {"bool", "number"} or kind.enum != column.type.enum
            if is_incomparable and _has_constant_operand(check, name):
                message = f'operator does not exist: check "{check.name}" cannot apply to type {kind}'
                raise PostgresError("42883", message, hint="Drop the check first.")


def _has_constant_operand(check: Check, column: str) -> bool:
    """Return whether a check compares or computes a column with a constant."""
    return any(
        node.key == "column"
        and node.name == column
        and node.parent is not None
        and node.parent.key in (*BINARY, "in", "between")
        and any(each.key == "literal" for each in node.parent.walk())
        for node in parse_stored(check.expression).walk()
    )
