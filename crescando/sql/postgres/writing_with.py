"""Binds a statement whose WITH clause has an INSERT, UPDATE, DELETE or MERGE."""

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from crescando.errors import PostgresError
from crescando.sql.postgres.scope import BoundQuery, Scope, position_of
from crescando.sql.postgres.values import Value
from crescando.sql.postgres.writes import WriteBinder
from crescando.sql.search_path import Name
from crescando.sql.tree import WRITES, Node


class WritingWithBinder(WriteBinder):
    """The part of the binder for writes in WITH."""

    _with_bodies: Mapping[str, Node] = {}
    """The WITH queries of the whole statement, by their names in `_with_scope`."""
    _with_scope: Scope | None = None

    def writing_with(self, statement: Node) -> Node | None:
        """Bind the WITH clause of a whole statement into a new scope, allowing writes in it."""
        self._with_bodies = {each.alias: each.this for each in statement.args["with_"].expressions}
        self.scope = self._with_scope = Scope(self.scope)
        return self.with_clause(statement)

    def query(self, node: Node) -> BoundQuery:
        """See `ScalarBinder.query`. A write in WITH counts as a query of its returned rows."""
        if node.key not in WRITES:
            return super().query(node)
        if node not in self._with_bodies.values():
            raise self._misplaced(node)
        outer = self.scope
        self.scope = Scope(outer)
        tree, outputs = self.write(node)
        self.scope = outer
        return BoundQuery([replace(each, is_required=False) for each in outputs], lambda _: tree)

    def _misplaced(self, write: Node) -> PostgresError:
        problem = "WITH clause containing a data-modifying statement must be at the top level"
        hint = "Move the WITH clause to the start of the statement."
        if self.body and self.body.key in ("create view", "create table"):
            subject = "views" if self.body.key == "create view" else "CREATE TABLE AS"
            problem = f"{subject} must not contain data-modifying statements in WITH"
            hint = "Create a table first, and fill it with WITH ... INSERT."
        return PostgresError("0A000", problem, hint=hint, position=write.start + 1)

    def _relation(self, node: Node, *, has_alias: bool) -> tuple[str, Node, Sequence[Value]]:
        name = Name.of(node)
        if self._with_scope and not name.schema:
            owner = next((each for each in self.scope.levels() if name.local in each.queries), None)
            if owner and owner.queries is self._with_scope.queries and self._lacks_returning(name.local):
                problem = f'WITH query "{name.local}" does not have a RETURNING clause'
                raise PostgresError("0A000", problem, position=position_of(node))
        return super()._relation(node, has_alias=has_alias)

    def _lacks_returning(self, name: str) -> bool:
        body = self._with_bodies[name]
        return body.key in WRITES and "returning" not in body.args
