"""Parses ALTER TABLE, VIEW and INDEX."""

from typing import Any

from crescando.errors import PostgresError
from crescando.schema import COLUMNS_MAX
from crescando.sql.parser.elements import Elements
from crescando.sql.tree import Node

_PASSES = (
    ("drop column", "drop constraint", "drop not null", "drop default", "drop identity", "drop expression"),
    ("set type",),
    ("add column",),
    ("set not null",),
    ("set default", "add identity"),
    ("column constraints",),
    ("primary key", "unique", "check", "foreign key"),
    ("set placement", "validate constraint", "alter constraint", "set identity", "restart", "ignored"),
    ("rename", "rename column", "rename constraint"),
)
PASSES = {key: number for number, keys in enumerate(_PASSES) for key in keys}
"""The kinds of actions, each with the pass in which PostgreSQL applies it."""

_ACTIONS = "ADD, DROP, ALTER, RENAME or VALIDATE"
# PostgreSQL's keywords, which distinguish an unsupported action from a malformed one.
# fmt: off
_OTHER_ACTIONS = (
    "attach", "depends", "detach", "disable", "enable", "force", "inherit", "no", "not", "of", "options",
    "replica", "reset", "set (", "set access", "set logged", "set schema", "set tablespace", "set unlogged",
    "set without",
)
_STORAGE_ACTIONS = (
    "set logged", "set unlogged", "set without cluster", "set without oids", "set access method heap",
    "replica identity default", "replica identity full", "replica identity nothing",
    "disable row level security", "no force row level security",
)
_OTHER_COLUMN_ACTIONS = (
    "options", "reset", "set (", "set as", "set owned", "set restart", "set sequence",
)
# fmt: on


class Alterations(Elements):
    """The part of the parser that reads ALTER. An action on a column or constraint names it in ``this``."""

    new_owner = ""
    """The role that OWNER TO or AUTHORIZATION has named."""

    def alter(self, node: Node) -> None:
        """Read the rest of an ALTER statement.

        PostgreSQL skips ALTER TABLE IF EXISTS even if its actions are invalid, so the node's value keeps
        their error for the binder.
        """
        args = node.args
        args["may_be_missing"] = bool(self.accept("if exists"))
        args["this"] = self.relation() if node.key == "alter index" else self.only_relation()
        if node.key == "alter index" or (node.key == "alter view" and self.key() != "owner"):
            args["expressions"] = [self._renaming(node.key.upper())]
            return
        start = self.at
        try:
            actions = args["expressions"] = self.listed(self._action)
        except PostgresError as error:
            if error.sqlstate == "42601" or not args["may_be_missing"]:
                raise
            node.value, self.at = error, start
            self.source(";")
            return
        if len(actions) > COLUMNS_MAX:
            raise self.unsupported(f"ALTER TABLE with more than {COLUMNS_MAX:,} actions", "split it")
        if any(each.args.get("using") for each in actions) and any(map(is_rename, actions)):
            raise self.unsupported("USING together with RENAME", "send two statements")

    def only_relation(self) -> Node:
        """Like `relation`, but skip ONLY and ``*``, which have no effect without inheritance."""
        self.accept("only")
        name = self.relation()
        self.accept("*")
        return name

    def _renaming(self, statement: str) -> Node:
        if statement == "ALTER VIEW" and self.accept("set schema"):
            return Node("rename", schema=self.label())
        if self.accept("rename"):
            action = self._rename()
            if action.key == "rename" or (statement, action.key) == ("ALTER VIEW", "rename column"):
                return action
        else:
            self.expect("alter", "owner", *_OTHER_ACTIONS)
        hint = "use CREATE OR REPLACE VIEW" * (statement == "ALTER VIEW")
        raise self.unsupported(f"{statement} other than RENAME", hint)

    def _action(self) -> Node:
        if self.accept("add"):
            if self.is_table_constraint():
                return self.table_constraint()
            self.accept("column")
            may_exist, node = bool(self.accept("if not exists")), self.column_definition()
            node.args["may_exist"] = may_exist
            return node
        if self.accept("drop"):
            return self._drop_part()
        if self.accept("rename"):
            return self._rename()
        if self.accept("set schema"):
            return Node("rename", schema=self.label())
        if phrase := self.accept("validate constraint"):
            return Node(phrase, -1, {"is_valid": True}, this=self.identifier())
        if phrase := self.accept("alter constraint"):
            name = self.identifier()
            timing = {"is_deferred": False, "is_deferrable": False}
            fields = self.attributes("a constraint", "is_enforced", *timing)
            keeps_timing = list(fields) == ["is_enforced"]
            return Node(phrase, -1, fields if keeps_timing else timing | fields, this=name)
        if self.accept("alter column", "alter"):
            name, node = self.identifier(), self._column_action()
            node.args.update(this=name, alters_column=True)
            return node
        if phrase := self.accept("owner to", "cluster on", "set tablespace"):
            if self.peek().kind not in ("word", "quoted"):
                raise self.error()
            word = self.take().value
            if phrase == "owner to":
                self.new_owner = word
            return Node("ignored", -1, phrase)
        if self.key(1) == "(" and self.accept("set"):
            return self.storage_parameters() or Node("ignored", -1, "storage")
        if self.key(1) == "(" and self.accept("reset"):
            self.tuning_parameters()
            return Node("ignored", -1, "storage")
        if self.accept(*_STORAGE_ACTIONS):
            return Node("ignored", -1, "storage")
        start, is_known = self.at, self.accept(*_OTHER_ACTIONS)
        self.at = start
        if is_known:
            raise self.unsupported(f"ALTER TABLE ... {self.key().upper():.80}", f"use {_ACTIONS}")
        raise self.error()

    def _accept_parameters(self) -> bool:
        """Consume a change of a column's options, which only tune PostgreSQL's planner."""
        if is_found := self.key(1) == "(" and bool(self.accept("set", "reset")):
            self.enclosed(self.source)
        return is_found

    def _drop_part(self) -> Node:
        key, may_be_missing = (
            f"drop {self.accept('constraint', 'column') or 'column'}",
            self.accept("if exists"),
        )
        name = self.identifier()
        behavior = self.accept("cascade", "restrict") or "restrict"
        return Node(key, this=name, may_be_missing=bool(may_be_missing), behavior=behavior)

    def _rename(self) -> Node:
        if self.key(1) != "to" and self.accept("to"):
            return Node("rename", to=self.identifier())
        key, old = f"rename {self.accept('constraint', 'column') or 'column'}", self.identifier()
        self.expect("to")
        return Node(key, this=old, to=self.identifier())

    def _column_action(self) -> Node:
        if phrase := self.accept("set not null", "drop not null", "drop default"):
            return Node(phrase)
        if phrase := self.accept("set default"):
            return Node(phrase, default=self.expression())
        if self.accept("set data type", "type"):
            kind = self.column_type()
            self.accept_collation()
            return Node("set type", to=kind, using=self.expression() if self.accept("using") else None)
        if self.accept("add generated"):
            return Node("add identity", identity=self.identity())
        if phrase := self.accept("drop identity", "drop expression"):
            return Node(phrase, may_be_missing=bool(self.accept("if exists")))
        if self.accept("set statistics", "set storage", "set compression"):
            self.source(",", ";")
            return Node("ignored")
        if self._accept_parameters():
            return Node("ignored")
        options: dict[str, Any] = {}
        while option := self._identity_option():
            options |= option
        if list(options) == ["restart"]:
            return Node("restart", -1, options["restart"])
        if options:
            return Node("set identity", -1, options)
        raise self.error()

    def _identity_option(self) -> dict[str, Any]:
        self.refuse(*_OTHER_COLUMN_ACTIONS)
        if phrase := self.accept("set generated always", "set generated by default"):
            return {"is_always": phrase.endswith("always")}
        start = self.at
        if (self.key() == "restart" or self.accept("set")) and (option := self.sequence_option()):
            return option
        self.at = start
        return {}


def is_rename(action: Node) -> bool:
    """Return whether an action renames something, which PostgreSQL allows only alone."""
    return PASSES[action.key] == PASSES["rename"]
