"""Binds MERGE."""

from collections.abc import Mapping, Sequence

from crescando.client.execution.defaults import supplied_error
from crescando.compute.statement.shape import Kind
from crescando.expressions.binder.generated import generated_error
from crescando.expressions.expression import Call, Expr, Literal
from crescando.query.bind.scope import Names, NameScope
from crescando.query.bind.write_binder import ReturningTerms, RowTerms, WriteBinder
from crescando.query.logical import plan
from crescando.query.logical.building import outputs_of, selecting
from crescando.query.logical.determinism import is_deterministic
from crescando.query.logical.merge_into import MergeInto, WhenClause
from crescando.query.logical.writes import Assignment, Returning, Write
from crescando.sql.tree import MERGE_ACTION, Match, Node


class _MergeReturningTerms(ReturningTerms):
    """Also binds ``merge_action()``, to `action`."""

    action: Expr

    def _call(self, node: Node) -> Expr:
        if node.this == MERGE_ACTION and not node.expressions:
            return self.action
        return super()._call(node)


class MergeBinder(WriteBinder):
    """Binds one MERGE."""

    def statement(self) -> Write:
        """Return its plan."""
        node, location = self._node, self.at(self._node)
        if (clause := node.args.get("with_")) and clause.args.get("recursive"):
            raise self._parsed.error(
                clause, "WITH RECURSIVE is not supported in MERGE; move it into the source"
            )
        source, source_names = self._source()
        copies = _copies([*self._target.fields, *source.fields])
        tested = self._scopes(self._own.source, source_names)
        chosen = self._scopes(_renamed(self._own.source, copies), _renamed(source_names, copies))
        condition = self._terms(RowTerms, tested[Match.BOTH]).expression(node.args["on"])
        clauses = [self._when(each, tested[each.value], chosen[each.value]) for each in node.expressions]
        choice = plan.Field("clause", "", 0)
        action = _action_name(clauses, plan.Reference(choice, location))
        returning = self._merge_returning(chosen[Match.BOTH], copies, action)
        if self.has_locks:
            problem = "a locking clause is not supported in MERGE; lock the rows in an earlier query"
            raise location.unsupported(problem)
        return MergeInto(self._target, returning, location, source, condition, clauses, copies, choice)

    def _source(self) -> tuple[plan.Leaf, Names]:
        """Bind the source, which cannot read the target. A join becomes a subquery."""
        node = self._node.args["sources"]
        source, names = self._item(node, self._sources.outer)
        if any(label == self._label for label, _ in names.tables):
            problem = f"the table name {self._label!r} is used twice; give one of them an alias"
            raise self._parsed.error(node, problem, "42712")
        if isinstance(source, plan.Leaf):
            return source, names
        copies = _copies([each for each in source.columns() if isinstance(each, plan.Field)])
        query = plan.Query(plan.Project(source, outputs_of(list(copies), self.at(node))), self.at(node))
        return plan.SubqueryScan.of(query, list(copies.values())), _renamed(names, copies)

    def _scopes(self, target: Names, source: Names) -> dict[Match, NameScope]:
        """Return what each kind of clause can read."""
        visible = {Match.BOTH: source.joined(target), Match.TARGET_ONLY: target, Match.SOURCE_ONLY: source}
        return {match: self._sources.outer.over(names) for match, names in visible.items()}

    def _when(self, node: Node, tested: NameScope, chosen: NameScope) -> WhenClause:
        condition, action = self._terms(RowTerms, tested).clause(node, "where"), node.this
        kind, terms = None if action.key == "nothing" else Kind(action.key), self._terms(RowTerms, chosen)
        if kind is Kind.INSERT:
            values = self._inserted_values(action, terms)
            return WhenClause(node.value, condition, kind, values, action.text("overriding"))
        return WhenClause(node.value, condition, kind, self._updated_values(action, terms))

    def _updated_values(self, action: Node, terms: RowTerms) -> list[Assignment]:
        """Bind a SET list. CASE can skip only a scalar subquery, so each column of a row gets its own.

        A subquery that could return different rows for its columns stays whole.
        """
        items = (each for each in action.expressions if len(each.columns) > 1)
        rows, found = (each.expression for each in items if each.expression.key == "subquery"), []
        for assignment in self._assignments(action, terms):
            row = next(rows) if len(assignment.columns) > 1 else None
            if row is not None and is_deterministic(self.subquery(row, terms.scope)):
                for at, column in enumerate(assignment.columns):
                    found.append(Assignment([column], self._column_of_row(row, at, terms.scope)))
            else:
                found.append(assignment)
        return found

    def _column_of_row(self, node: Node, at: int, scope: NameScope) -> Expr:
        scan, location = plan.SubqueryScan.of(self.subquery(node, scope)), self.at(node)
        query = selecting(scan, [plan.Reference(scan.fields[at], location)], location)
        query.outer = scan.query.outer
        return plan.Reference(plan.Subquery("VALUE", query), location)

    def _inserted_values(self, action: Node, terms: RowTerms) -> list[Assignment]:
        """Bind the values of an INSERT, without its defaults."""
        if not action.expressions:
            return []
        targets, overriding = self._targets(action.columns), action.text("overriding")
        found = []
        for column, cell in zip(targets, action.expressions, strict=True):
            if cell.key == "default":
                continue
            if column.generated:
                raise generated_error(self._schema, column.name)
            if column.identity and column.identity.is_always and not overriding:
                raise supplied_error(self._schema, column)
            value = terms.expression(cell)
            if not (column.identity and overriding == "user"):
                found.append(Assignment([column], value))
        return found

    def _merge_returning(
        self, scope: NameScope, copies: Mapping[plan.Field, plan.Field], action: Expr
    ) -> Returning:
        """Bind RETURNING. The fields of the target are marked as they apply to a row that is not deleted."""
        if not (clause := self._node.args.get("returning")):
            return Returning()
        is_before = {copies[each]: False for each in self._target.fields}
        versions = self._version("old").joined(self._version("new"))
        for label, fields in versions.tables:
            is_before.update(dict.fromkeys(fields, label == "old"))
        terms = self._terms(_MergeReturningTerms, self._sources.outer.over(versions).over(scope.source))
        terms.action = action
        return Returning([each for item in clause.expressions for each in terms.outputs(item)], is_before)


def _copies(fields: Sequence[plan.Field]) -> dict[plan.Field, plan.Field]:
    return {each: plan.Field(each.name, each.label, each.item) for each in fields}


def _renamed(names: Names, copies: Mapping[plan.Field, plan.Field]) -> Names:
    """Return the same names for the copies of their fields."""
    tables = tuple((label, tuple(copies[each] for each in fields)) for label, fields in names.tables)
    return Names(tuple(copies[each] for each in names.fields), tables, names.table_name)


def _action_name(clauses: Sequence[WhenClause], choice: Expr) -> Expr:
    """Return the value of ``merge_action()``."""
    branches = list[Expr]()
    for index, clause in enumerate(clauses):
        branches += choice == index, Literal(clause.kind.name if clause.kind else "")
    return Call("case", (*branches, Literal(None)))
