"""The binder of a whole statement. It adds MERGE to the queries and writes that its base classes bind."""

import copy
from typing import Any

from crescando.errors import PostgresError
from crescando.schema import TableSchema
from crescando.sql.postgres.scope import Scope, columns_of, position_of
from crescando.sql.postgres.sources import set_calls
from crescando.sql.postgres.types import TEXT
from crescando.sql.postgres.values import Value
from crescando.sql.postgres.writes import inserted_columns, target_columns
from crescando.sql.postgres.writing_with import WritingWithBinder
from crescando.sql.tree import MERGE_ACTION, Match, Node, function, identifier, literal


class StatementBinder(WritingWithBinder):
    """Binds the tree of one statement. In the tree that it returns, each literal is a `LiteralSlot`."""

    _returning_scope: Scope | None = None
    """The scope of the RETURNING list of a MERGE, once its other clauses are bound."""

    def _clauses(self, node: Node, schema: TableSchema, alias: str) -> dict[str, Any]:
        if node.key != "merge":
            return super()._clauses(node, schema, alias)
        both = self.scope = Scope(self.scope, relations=self.scope.relations)
        target = both.add(alias, columns_of(schema))
        both.tables, both.columns = {}, []  # The source cannot read the target.
        sources = self.joined(node.args["sources"])
        if alias in both.tables:
            raise PostgresError(
                "42712",
                f'name "{alias}" specified more than once',
                hint="Give the target table or the data source another alias.",
            )
        scopes = {
            Match.SOURCE_ONLY: copy.replace(both),
            Match.TARGET_ONLY: copy.replace(both, tables={alias: target}, columns=target),
            Match.BOTH: both,
        }
        source_aliases = list(both.tables)
        both.tables, both.columns = {alias: target, **both.tables}, [*both.columns, *target]
        condition, clauses = self.condition(node.args["on"], "JOIN/ON"), []
        for clause in node.expressions:
            self.scope = scopes[clause.value]
            clauses.append(self._when(clause, schema))
        if any(each.value is Match.TARGET_ONLY for each in clauses):
            both.has_null_rows = True
            both.optional.update(source_aliases)
        self.scope = self._returning_scope = both
        return {"sources": sources, "on": condition, "expressions": clauses}

    def _when(self, clause: Node, schema: TableSchema) -> Node:
        where, action = clause.args["where"], clause.this
        condition = where and Node("where", this=self.condition(where.this, "WHEN"))
        bound = Node(action.key, action.start)
        if action.key == "update":
            bound.args["expressions"] = self._assignments(action, schema)
        elif action.expressions:
            if set_calls(action.expressions):
                raise PostgresError("0A000", "set-returning functions are not allowed in VALUES")
            columns = inserted_columns(action, target_columns(action, schema), len(action.expressions))
            cells = zip(action.expressions, columns, strict=True)
            values = [self._stored(self._value(cell), schema, column) for cell, column in cells]
            bound.args.update(
                columns=[identifier(each.name) for each in columns],
                overriding=action.text("overriding"),
                expressions=[each.bare or each.node for each in values],
            )
        return Node("when", clause.start, clause.value, where=condition, this=bound)

    def _lacks_version(
        self, write: Node, schema: TableSchema, alias: str, version: str, position: int
    ) -> Node:
        if write.key != "merge":
            return super()._lacks_version(write, schema, alias, version, position)
        action = "INSERT" if version == "old" else "DELETE"
        return Node("eq", this=function(MERGE_ACTION), expression=literal(action))

    def call(self, node: Node) -> Value:
        """See `ScalarBinder.call`."""
        if node.this != MERGE_ACTION or node.expressions:
            return super().call(node)
        if self._returning_scope not in self.scope.levels():
            problem = "MERGE_ACTION() can only be used in the RETURNING list of a MERGE command"
            raise PostgresError("42601", problem, position=position_of(node))
        return Value(function(MERGE_ACTION), TEXT, MERGE_ACTION)
