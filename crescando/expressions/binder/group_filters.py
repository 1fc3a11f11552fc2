"""Binds the clauses of a grouped query that a storage process can apply to whole groups."""

from collections.abc import Callable, Mapping, Sequence

from msgspec import Struct

from crescando.compute.functions.plugins import has_call
from crescando.compute.statement.shape import Aggregate, GroupFilter, Term
from crescando.engine.fallible import fallible_parts
from crescando.engine.plan import calls_in, n_nodes
from crescando.engine.validate import group_schema, validate_group_filter
from crescando.errors import StatementError
from crescando.expressions.binder.bind import Binder
from crescando.expressions.expression import Expr
from crescando.expressions.parameters import NOW, Value

NODES_MAX = 1_000
"""Larger clauses are left to the client, so that they cannot make a valid shape too large."""


class WantedGroups(Struct, frozen=True):
    """A `GroupFilter` before binding. Its columns are named by their index among the keys and aggregates."""

    having: Expr | None = None
    order: tuple[tuple[Expr, bool], ...] = ()
    limit: Expr | None = None

    def terms(self) -> list[Expr]:
        """Return its expressions, in the order in which `converted` visits them."""
        return [x for x in (self.having, *(term for term, _ in self.order), self.limit) if x is not None]

    def converted(self, convert: Callable[[Expr], Expr]) -> WantedGroups:
        """Return it with other expressions."""
        return WantedGroups(
            None if self.having is None else convert(self.having),
            tuple((convert(term), is_descending) for term, is_descending in self.order),
            None if self.limit is None else convert(self.limit),
        )


def bind_group_filter(
    binder: Binder,
    values: Mapping[int | str, Value],
    wanted: WantedGroups,
    keys: Sequence[Term],
    aggregates: Sequence[Aggregate],
) -> GroupFilter:
    """Bind as much as storage can apply, and add its parameters to `binder`. The client reports errors."""
    for clauses in wanted, WantedGroups(wanted.having):
        try:
            own = Binder(schema := group_schema(keys, aggregates), values)
            own.slots = binder.slots.copy()
            whole = GroupFilter(
                None if clauses.having is None else own.predicate(clauses.having),
                tuple((own.projection(term), is_descending) for term, is_descending in clauses.order),
                None if clauses.limit is None else own.limit(clauses.limit),
            )
            validate_group_filter(whole, schema)
        except StatementError:
            continue
        bound = _with_cheap_order(whole)
        added = own.slots[len(binder.slots) :]
        # The client would read another time, and draw other random numbers.
        if all(each.source is not NOW for each in added) and _are_cheap(bound.terms()):
            binder.slots += added
            binder.is_reusable &= own.is_reusable
            return bound
    return GroupFilter()


def _with_cheap_order(clauses: GroupFilter) -> GroupFilter:
    """Leave the sort keys from the first expensive one on to the client, unless one of them can fail."""
    for at, (term, _) in enumerate(clauses.order):
        if not _are_cheap([term]):
            can_fail = any(any(fallible_parts(later)) for later, _ in clauses.order[at:])
            return clauses if can_fail else GroupFilter(clauses.having, clauses.order[:at], clauses.limit)
    return clauses


def _are_cheap(terms: Sequence[Term]) -> bool:
    """Return whether expressions need neither plug-ins nor string functions, which can take very long."""
    kinds = [x.type for call in calls_in(terms) for x in (call, *call.args)]
    has_strings = any(each.is_textual and not each.is_wide_decimal for each in kinds)
    return not (has_strings or has_call(terms)) and sum(map(n_nodes, terms)) <= NODES_MAX
