"""Prints a logical plan as a tree of operators, each above its inputs."""

from collections.abc import Iterable, Iterator

from crescando.expressions.display import as_sql
from crescando.expressions.expression import ColumnName, Expr, Ordering, with_children
from crescando.query.logical import plan, walk


def printed(root: plan.Query) -> list[str]:
    """Return the lines of a plan. Its subqueries follow it, numbered from 1."""
    printer, lines = _Printer(root), []
    for number, query in enumerate(printer.queries):
        lines += [f"Query {number}:"] if number else []
        lines += printer.tree(query.root, "  " if number else "")
    return lines


class _Printer:
    def __init__(self, root: plan.Query) -> None:
        self.queries = [root]

    def _query(self, query: plan.Query) -> str:
        if query not in self.queries:
            self.queries.append(query)
        return f"query {self.queries.index(query)}"

    def tree(self, operator: plan.Operator, indent: str) -> Iterator[str]:
        yield f"{indent}{type(operator).__name__} {self._details(operator)}".rstrip()
        if isinstance(operator, plan.Unary):
            yield from self.tree(operator.input, f"{indent}  ")
        elif isinstance(operator, plan.Join):
            for each in operator.left, operator.right:
                yield from self.tree(each, f"{indent}  ")

    def _details(self, operator: plan.Operator) -> str:
        match operator:
            case plan.Scan():
                return f"{operator.schema.name}{_alias(operator, operator.schema.name)}"
            case plan.SubqueryScan():
                return f"{self._query(operator.query)}{_alias(operator, '')}"
            case plan.SetOperation():
                first, *others = map(self._query, operator.operands)
                return " ".join([first, *map(" ".join, zip(operator.operators, others, strict=True))])
            case plan.With():
                return ", ".join(self._query(each.query) for each in operator.tables)
            case plan.Join():
                side = "cross" if operator.side == plan.COMMA else operator.side.lower()
                return side + self._clause(" on", operator.terms())
            case plan.Project():
                return ", ".join(f"{self._term(each.term)} AS {each.name}" for each in operator.outputs)
            case plan.Values():
                return ", ".join(f"({self._listed(each)})" for each in operator.rows)
            case plan.GroupBy() | plan.SortBy():
                return self._listed(operator.keys)
            case plan.Limit(count=count, offset=offset):
                return ("all" if count is None else self._term(count)) + self._clause(" offset", [offset])
        return self._listed(operator.terms())

    def _clause(self, words: str, items: Iterable[Expr | Ordering | None]) -> str:
        listed = self._listed(each for each in items if each is not None)
        return listed and f"{words} {listed}"

    def _listed(self, items: Iterable[walk.GroupItem | Ordering]) -> str:
        return ", ".join(map(self._term, items))

    def _term(self, term: walk.GroupItem | Ordering) -> str:
        if isinstance(term, plan.GroupingSet):
            return f"{term.kind}({self._listed(term.items)})"
        if isinstance(term, Ordering):
            return self._term(term.term) + " DESC" * term.is_descending
        return as_sql(self._named(term))

    def _named(self, term: Expr) -> Expr:
        if isinstance(term, plan.Reference):
            return ColumnName(self._operand(term.target))
        return with_children(term, self._named)

    def _operand(self, operand: plan.Operand) -> str:
        match operand:
            case plan.Field(name, label) if label:
                return f"{label}.{name}"
            case plan.Subquery(form, query, tested):
                return f"{self._listed(tested)} {form} ({self._query(query)})".lstrip()
            case plan.Invocation(name, arguments, routine):
                return f"{routine.name if routine else name}({self._listed(arguments)})"
            case plan.Aggregation(name, arguments, is_distinct, window=window):
                inner = self._listed(arguments) + self._clause(" ORDER BY", operand.order)
                call = f"{name}({'DISTINCT ' * is_distinct}{inner}{self._clause(' WHERE', [operand.filter])})"
                if window is None:
                    return call
                over = self._clause("PARTITION BY", window.partition) + self._clause(
                    " ORDER BY", window.order
                )
                return f"{call} OVER ({over.lstrip()})"
        return operand.name


def _alias(leaf: plan.Leaf, name: str) -> str:
    label = leaf.fields[0].label if leaf.fields else ""
    return f" AS {label}" if label and label != name else ""
