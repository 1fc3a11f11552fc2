"""Resolves the target of ON CONFLICT to unique keys."""

from collections.abc import Sequence

from crescando.catalog.constraints import Key, Unique
from crescando.expressions.binder.bind import Binder
from crescando.expressions.expression import (
    ColumnName,
    Expr,
    Placeholder,
    conjuncts,
    resolve,
)
from crescando.expressions.parameters import placeholders
from crescando.expressions.parser import parse_where
from crescando.expressions.translate import name_of
from crescando.query.bind.expressions import ExpressionBinder
from crescando.query.logical.plan import Field, Reference, substituted
from crescando.schema import TableSchema
from crescando.sql.tree import Node


class ConflictTargets:
    """Compares the keys of a table with the expressions that `terms` binds over it."""

    def __init__(self, schema: TableSchema, terms: ExpressionBinder) -> None:
        self.schema, self.parsed, self._terms = schema, terms.parsed, terms

    def arbiters(self, clause: Node | None) -> tuple[Key, ...]:
        """Return the unique keys that an ON CONFLICT clause names, or else all keys of the table."""
        schema, error = self.schema, self.parsed.error
        found = [Unique(schema.declared_key, schema.key_name)] if schema.declared_key else []
        found += (each for each in schema.established if isinstance(each, Unique))
        if clause and (constraint := clause.args.get("constraint")):
            name = resolve(name_of(self.parsed, constraint), tuple(each.name for each in found))
            if not (found := [each for each in found if each.name == name]):
                raise error(
                    constraint, f"table {schema.name!r} has no enforced unique constraint {name!r}", "42704"
                )
        elif clause and clause.args.get("keys"):
            found = self._inferred(clause, found)
        if deferred := [each.name for each in found if each.is_deferred]:
            problem = f"constraint {deferred[0]!r} is deferred and cannot decide a conflict; name another key"
            raise error(clause, problem, "55000")
        return tuple(dict.fromkeys(each.key for each in found))

    def _inferred(self, clause: Node, keys: Sequence[Unique]) -> list[Unique]:
        """Return the keys that have the target's expressions, and no conditions that the target lacks."""
        targets, where = clause.args["keys"], clause.args.get("predicate")
        wanted = {self._meaning(self._target(each)) for each in targets}
        implied = self._conditions(self._target(where)) if where else set()
        found: dict[tuple[frozenset[str], bool], Unique] = {}
        for each in keys:
            conditions = frozenset(self._conditions(parse_where(each.where)) if each.where else ())
            if {self._meaning(parse_where(x)) for x in each.index.keys} == wanted and conditions <= implied:
                found.setdefault((conditions, each.are_nulls_distinct), each)
        if not found:
            raise self.parsed.error(
                targets[0],
                "the target of ON CONFLICT must be the primary key or an enforced unique constraint; "
                f"table {self.schema.name!r} has {', '.join(map(_described, keys)) or 'none'}",
                "42P10",
            )
        # A key is redundant if another one applies to all its rows.
        widest = [x for own, x in found.items() if sum(a <= own[0] and b <= own[1] for a, b in found) == 1]
        if len(widest) > 1 and clause.expressions:
            raise self.parsed.unsupported(
                clause, "DO UPDATE is not supported for several partial indexes at once"
            )
        return widest

    def _target(self, node: Node) -> Expr:
        if node.key == "stored":
            return parse_where(node.value)
        return substituted(self._terms.expression(node), _key_operand)

    def _conditions(self, predicate: Expr) -> set[str]:
        if len(parts := conjuncts(predicate)) == 1:
            return {self._meaning(predicate)}
        return set[str]().union(*map(self._conditions, parts))

    def _meaning(self, expression: Expr) -> str:
        """Return a string that is equal for the spellings of an expression."""
        if placeholders([expression]):
            return ""
        binder = Binder(self.schema, {})
        return repr((binder.projection(expression), [slot.stored for slot in binder.slots]))


def _described(key: Unique) -> str:
    parts = key.columns if key.is_on_columns else key.index.keys
    return f"({', '.join(parts)})" + (key.where and f" WHERE {key.where}")


def _key_operand(reference: Reference) -> Expr:
    """Return a column by its name. Any other operand becomes a parameter, which matches no key."""
    return ColumnName(reference.target.name) if isinstance(reference.target, Field) else Placeholder(0)
