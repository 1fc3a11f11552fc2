"""Binds the expressions of one scope, with their subqueries, aggregates and window functions."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from msgspec import Struct

from crescando.catalog import sequences
from crescando.common.lazy import lazy_import
from crescando.errors import NotSupportedError, SqlError, counted
from crescando.expressions.draws import DRAWS
from crescando.expressions.expression import CLOCKS, Call, Expr, Literal, Ordering
from crescando.query.bind.scope import NameScope, find
from crescando.query.bind.translate import StatementTranslator, is_constant_query, output_name
from crescando.query.logical.plan import (
    Aggregation,
    Field,
    GroupingSet,
    Invocation,
    Operand,
    Output,
    Over,
    Query,
    Reference,
    Subquery,
    WindowFrame,
)
from crescando.query.logical.volatility import is_volatile
from crescando.sql.aggregates import AGGREGATES, ARRAY_OF_ROWS, SIGNATURES
from crescando.sql.tree import COMPARISONS, GROUPINGS, ONE_VALUE, QUERIES, Node, Parsed

if TYPE_CHECKING:
    from crescando.query.bind.refusals import routine_refusal, sequence_refusal
    from crescando.query.sequence_functions import routine_of
else:
    lazy_import(globals(), "crescando.query.bind.refusals", "routine_refusal", "sequence_refusal")
    lazy_import(globals(), "crescando.query.sequence_functions", "routine_of")

_CLAUSES = ("over", "filter", "within")
_HINTS = {"min": "; use least() for several", "max": "; use greatest() for several"}


def is_copy(node: Node, other: Node) -> bool:
    """Return whether two subqueries are one that a translation has repeated, and so must have one result."""
    if node.start != other.start or not node.equals(other):
        return False
    return max(each.start for each in node.walk()) == max(each.start for each in other.walk()) >= 0


class NodeLocation(Struct, eq=False):
    """A `plan.Location`. Finding the offset takes a walk, so that is left until there is an error."""

    _parsed: Parsed
    _node: Node | None

    def error(self, message: str, sqlstate: str = "42601") -> SqlError:
        """See `Location.error`."""
        return self._parsed.error(self._node, message, sqlstate)

    def unsupported(self, message: str) -> NotSupportedError:
        """See `Location.unsupported`."""
        return self._parsed.unsupported(self._node, message)


class Use(Struct, eq=False):
    """A name or ``*`` that has resolved to a field."""

    target: Field
    node: Node
    reference: Reference


class _BoundSubquery(Struct, eq=False):
    """A subquery of an expression, as it is written and as it is bound."""

    form: str
    node: Node
    tested: Node | None
    query: Query
    reference: Reference

    def has_test(self, form: str, tested: Node | None) -> bool:
        """Return whether the subquery has this form, and this left operand if it has any."""
        if self.tested is None or tested is None:
            return self.form == form
        return self.form == form and is_copy(self.tested, tested)


def session_key(node: Node) -> int | str | None:
    """Return the parameter that has the session of a server's routine or relation."""
    placeholder = node.args.get("session")
    return placeholder.value if placeholder else None


class ExpressionBinder(StatementTranslator):
    """Binds expressions, and their subqueries with `query`. It adds to `uses`.

    Attributes
    ----------
    calls : list of Aggregation
        The aggregates and window functions so far.
    negative_position : tuple or None
        See `Query.negative_position`.
    """

    negative_position: tuple[NodeLocation, str] | None = None

    def __init__(self, scope: NameScope, query: Callable[[Node, NameScope], Query], uses: list[Use]) -> None:
        super().__init__(scope.parsed)
        self.scope, self._query = scope, query
        self._uses = uses
        self.calls: list[Aggregation] = []
        self._subqueries: list[_BoundSubquery] = []
        self._shared: dict[object, Expr] = {}
        """The operand of `ONE_VALUE` for each number."""

    def _reference(self, target: Operand, node: Node) -> Reference:
        return Reference(target, NodeLocation(self.parsed, node))

    def expression(self, node: Node) -> Expr:
        """Return a node as an expression over `Reference` objects, or raise `StatementError`."""
        key = node.key
        if key == "column":
            return self._column(node)
        if key == "function":
            return self._call(node)
        if key == "routine":
            arguments = self.listed(node.expressions)
            call = Invocation(key, arguments, node.value, session_key(node), refusal=routine_refusal(node))
            return self._reference(call, node)
        if key in QUERIES and not is_constant_query(node):
            return self._subquery("VALUE", node)
        if key == "exists":
            return self._subquery("EXISTS", node.this)
        if key == "in" and node.args.get("query"):
            return self._subquery("IN", node.args["query"], node.this)
        if key in COMPARISONS and (right := node.expression).key in ("any", "all"):
            return self._subquery(f"{COMPARISONS[key]} {right.key.upper()}", right.this, node.this)
        return super().expression(node)

    def listed(self, nodes: Sequence[Node]) -> list[Expr]:
        """Bind several expressions."""
        return list(map(self.expression, nodes))

    def clause(self, owner: Node, name: str) -> Expr | None:
        """Bind the expression of a clause such as WHERE or LIMIT, if `owner` has it."""
        node = owner.args.get(name)
        return self.expression(node.this or node.expression) if node else None

    def outputs(self, item: Node) -> list[Output]:
        """Bind an item of a SELECT or RETURNING list."""
        location = NodeLocation(self.parsed, item)
        if item.is_star:
            return [Output(each.name, self._use(each, item), location) for each in self.scope.star(item)]
        term = self.expression(item.unalias())
        named = term.target if item.key == "column" and isinstance(term, Reference) else None
        name = named.name if isinstance(named, (Field, Output)) else output_name(item)
        return [Output(name, term, location)]

    def sort_key(self, node: Node) -> Expr:
        """Bind a key of ORDER BY or DISTINCT ON, where an output name takes precedence over a column."""
        output = self.scope.output(node.this) if node.key == "column" and not node.table else None
        return self._reference(output, node) if output else self._key(node, "ORDER BY")

    def group_key(self, node: Node) -> Expr | GroupingSet:
        """Bind an item of GROUP BY."""
        if node.key in GROUPINGS:
            return GroupingSet(node.key, list(map(self.group_key, node.expressions)))
        return self._key(node, "GROUP BY")

    def order(self, node: Node | None, key: Callable[[Node], Expr] | None = None) -> list[Ordering]:
        """Bind an ORDER BY clause."""
        bind = key or self.expression
        return [
            Ordering(bind(each.this), bool(each.args.get("desc")), bool(each.args.get("nulls_first")))
            for each in (node.expressions if node else ())
        ]

    def _key(self, node: Node, clause: str) -> Expr:
        """Bind a key, in which an integer is an output position."""
        term, outputs = self.expression(node), self.scope.outputs
        is_negative = node.key == "neg" and node.this.key == "literal" and type(node.this.value) is int
        if is_negative and node.parent.key in ("group", "ordered") and not self.negative_position:
            problem = f"{clause} position {-node.this.value} is not an output column; use 1 to {len(outputs)}"
            self.negative_position = NodeLocation(self.parsed, node), problem
        if node.key != "literal" or not isinstance(term, Literal) or type(term.value) is not int:
            return term
        if not 1 <= term.value <= len(outputs):
            problem = f"{clause} position {term.value} is not an output column; use 1 to {len(outputs)}"
            raise self._error(node, problem, "42P10")
        return self._reference(outputs[term.value - 1], node)

    def _use(self, field: Field, node: Node) -> Expr:
        reference = self._reference(field, node)
        self._uses.append(Use(field, node, reference))
        return reference

    def _column(self, node: Node) -> Expr:
        found = self.scope.column(node)
        if isinstance(found, Field):
            return self._use(found, node)
        # The alias of a string can be an argument that must be a literal, such as the unit of date_trunc.
        if found and isinstance(found.term, Literal) and type(found.term.value) is str:
            return found.term if node.parent.key == "function" else self._reference(found, node)
        return self._reference(found or Invocation(node.name.lower()), node)

    def _subquery(self, form: str, node: Node, tested: Node | None = None) -> Expr:
        operands = self.listed(tested.expressions if tested.key == "tuple" else [tested]) if tested else []
        query, width = self._query(node, self.scope), len(operands) if tested else 1
        if form != "EXISTS" and len(query.names) != width:
            raise self._error(node, f"the subquery must return {counted(width, 'column')}")
        for earlier in self._subqueries:
            if is_copy(node, earlier.node):
                query.location = earlier.query.location
                # One operand stands for all copies, so that `single_evaluation` finds its repeated uses.
                if earlier.has_test(form, tested) and is_volatile(earlier.query):
                    return earlier.reference
        reference = self._reference(Subquery(form, query, operands), node)
        self._subqueries.append(_BoundSubquery(form, node, tested, query, reference))
        return reference

    def _call(self, node: Node) -> Expr:
        name = node.this
        if name in SIGNATURES or any(map(node.args.get, _CLAUSES)):
            self.calls.append(aggregation := self._aggregate(node))
            return self._reference(aggregation, node)
        if name == ONE_VALUE and [each.key for each in node.expressions[:-1]] == ["literal"]:
            number, operand = node.expressions
            return self._shared.setdefault(number.value, self.expression(operand))
        if name == "generate_series":
            raise self.parsed.unsupported(node, "generate_series() is not supported outside FROM")
        if name in ("unnest", ARRAY_OF_ROWS) and len(node.expressions) != 1:
            raise self._error(node, f"wrong number of arguments for {name}()", "42883")
        if name == ARRAY_OF_ROWS:
            return self._subquery("ARRAY", node.expressions[0])
        if node.key == "function" and node.this in sequences.CALLS:
            routine, arguments = routine_of(self.parsed, node), self.listed(node.expressions)
            call = Invocation(name, arguments, routine, call_site=node.start, refusal=sequence_refusal(node))
            return self._reference(call, node)
        if name == "unnest":
            return self._reference(Invocation(name, self.listed(node.expressions)), node)
        term = super().expression(node)
        if isinstance(term, Call) and (term.op in CLOCKS or term.op in DRAWS):
            return self._reference(Invocation(term.op), node)
        return term

    def _aggregate(self, node: Node) -> Aggregation:
        name, nodes, args = node.this, node.expressions, node.args
        if (entry := SIGNATURES.get(name)) is None:
            known = ", ".join(sorted(SIGNATURES))
            raise self._error(node, f"expected an aggregate or window function: {known}")
        over, within, is_distinct = args.get("over"), args.get("within"), bool(args.get("distinct"))
        if len(nodes) == 1 and nodes[0].key == "star":
            if name != "count" or is_distinct:
                raise self._error(node, "only count(*) takes *; pass a column")
            nodes = ()
        if entry.needs_window and not over:
            raise self._error(node, f"the window function {name}() needs an OVER clause", "42809")
        if within and (not entry.is_ordered_set or len(within.expressions) != 1):
            raise self.parsed.unsupported(within, f"this WITHIN GROUP is not supported for {name}()")
        if not within and name.startswith("percentile"):
            raise self._error(node, f"write {name}(fraction) WITHIN GROUP (ORDER BY value)")
        if not 0 <= len(entry.arguments) - len(nodes) - bool(within) <= entry.n_optional:
            if name in AGGREGATES:
                raise self._error(node, f"{name}() takes one argument{_HINTS.get(name, '')}", "42883")
            raise self._error(node, f"wrong number of arguments for {name}()", "42883")
        keys = self.order(within)
        return Aggregation(
            name,
            [*(each.term for each in keys), *self.listed(nodes)],
            is_distinct,
            self.clause(node, "filter"),
            self.order(args.get("order")),
            keys,
            self._window(over) if over else None,
            args.get("nulls") == "ignore nulls",
        )

    def _window(self, node: Node) -> Over:
        parts: dict[str, Any] = {}
        windows = self.scope.windows
        while True:
            for name in ("partition_by", "order", "frame"):
                if node.args.get(name) and parts.setdefault(name, node.args[name]) is not node.args[name]:
                    raise self._error(
                        node, "a window cannot override a clause of the one that it extends", "42P20"
                    )
            if not (base := node.args.get("alias")):
                break
            n = find(self.parsed, base, ((each.name, n) for n, each in enumerate(windows)))
            if n is None:
                raise self._error(base, f"there is no window {base.name!r}", "42704")
            node, windows = windows[n], windows[:n]
        keys, order = self.listed(parts.get("partition_by", ())), self.order(parts.get("order"))
        return Over(keys, order, self._frame(parts["frame"]) if "frame" in parts else None)

    def _frame(self, node: Node) -> WindowFrame:
        from crescando.query.bind.frames import classified

        ends = node.args["low"], node.args["high"]
        bounds = [(self.expression(each.this) if each.this else None, each.value.upper()) for each in ends]
        return classified(WindowFrame(node.value.upper(), bounds, node.text("exclude").upper()))
