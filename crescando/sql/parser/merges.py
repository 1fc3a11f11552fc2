"""Parses MERGE.

Each of its ``expressions`` is a ``when`` node. The `value` of that is a `Match`, and ``this`` is its action:
an ``update``, ``delete`` or ``insert`` without a table, or ``nothing``.
"""

from crescando.sql.parser.writes import Writes
from crescando.sql.tree import Match, Node

_MATCHES = {
    "matched": Match.BOTH,
    "not matched by source": Match.TARGET_ONLY,
    "not matched by target": Match.SOURCE_ONLY,
    "not matched": Match.SOURCE_ONLY,
}


class Merges(Writes):
    """The part of the parser that reads MERGE."""

    def _write(self) -> Node:
        if self.key() != "merge":
            return super()._write()
        node = Node("merge", self.take().start)
        args = node.args
        self.expect("into")
        self.accept("only")
        args["this"] = self.table_name()
        self.table_alias(args["this"])
        self.expect("using")
        args["sources"] = source = self.table()
        source.args["joins"] = self.joins(has_commas=False)
        self.expect("on")
        args["on"] = self.expression()
        args["expressions"] = clauses = [self._when()]
        while self.key() == "when":
            clauses.append(self._when())
        self._require_reachable(clauses)
        self.returning(node)
        return node

    def _when(self) -> Node:
        start = self.peek().start
        self.expect("when")
        match = _MATCHES[self.expect(*_MATCHES)]
        condition = Node("where", this=self.expression()) if self.accept("and") else None
        self.expect("then")
        return Node("when", start, match, where=condition, this=self._merge_action(match))

    def _merge_action(self, match: Match) -> Node:
        start = self.peek().start
        verbs = ("insert",) if match is Match.SOURCE_ONLY else ("update", "delete")
        action = Node(self.expect(*verbs, "do nothing").removeprefix("do "), start)
        if action.key == "update":
            self.expect("set")
            action.args["expressions"] = self.listed(self._assignment)
        elif action.key == "insert" and not self.accept("default values"):
            if self.key() == "(":
                action.args["columns"] = self.identifiers()
            if self.accept("overriding"):
                action.args["overriding"] = self.expect("system", "user")
                self.expect("value")
            self.expect("values")
            action.args["expressions"] = self.enclosed(lambda: self.listed(self._stored))
        return action

    def _require_reachable(self, clauses: list[Node]) -> None:
        complete = set[Match]()
        for clause in clauses:
            if clause.value in complete:
                problem = "unreachable WHEN clause specified after unconditional WHEN clause"
                raise self.failure(problem, clause.start)
            if not clause.args["where"]:
                complete.add(clause.value)
