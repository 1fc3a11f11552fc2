"""Generates typed expressions. Their literals are slots, which `render` fills for each execution."""

import re
from decimal import Decimal
from itertools import count
from typing import NamedTuple

from tests.query.composed import vocabulary as words

_OPERAND = re.compile(r"\{([\w\[\]()]+)\}")
_SLOT = re.compile(r"<([\w\[\]()]+)#\d+>")


class Term(NamedTuple):
    sql: str
    kind: str


def listed(terms):
    return ", ".join(each.sql for each in terms)


def of_kind(scope, kind):
    return [each for each in scope if each.kind == kind]


def render(template, rng, *, has_parameters):
    """Return a statement with literals, the same statement as the store gets it, and its parameters."""
    literal, sent, parameters = template, template, []
    for slot, kind in {match[0]: match[1] for match in _SLOT.finditer(template)}.items():
        value = rng.choice(words.VALUES[kind])
        sql = value if kind in words.PLAIN_TYPES else f"CAST({value} AS {kind})"
        literal = literal.replace(slot, sql)
        if has_parameters and kind in ("int", "numeric"):
            parameters.append(int(value) if kind == "int" else Decimal(value))
            sql = f"CAST(${len(parameters)} AS {kind})"
        elif has_parameters and kind not in words.PLAIN_TYPES:
            parameters.append(value.strip("'"))
            sql = f"CAST(${len(parameters)} AS {kind})"
        sent = sent.replace(slot, sql)
    return literal, sent, parameters or None


class Expressions:
    """A scope is a list of the terms that an expression may use."""

    def __init__(self, rng):
        self.rng, self.numbers = rng, count(1)
        self.kinds = words.COMPARABLE_TYPES

    def chance(self, probability):
        return self.rng.random() < probability

    def some(self, items, most):
        return self.rng.sample(items, self.rng.randint(1, min(most, len(items))))

    def literal(self, kind):
        return f"CAST(NULL AS {kind})" if self.chance(0.04) else f"<{kind}#{next(self.numbers)}>"

    def scalar(self, scope, kind, depth=1):
        columns = of_kind(scope, kind)
        if depth and self.chance(0.35 if columns else 0.8):
            forms = [each for each in words.SCALARS[kind] if self._has_operands(each, scope)]
            if columns and (not forms or self.chance(0.3)):
                forms = words.CONDITIONALS
            if forms:
                return self._filled(self.rng.choice(forms), scope, kind, depth - 1)
        return self.rng.choice(columns).sql if columns and self.chance(0.88) else self.literal(kind)

    def term(self, scope):
        kind = self.rng.choice(scope).kind if self.chance(0.85) else self.rng.choice(self.kinds)
        return Term(self.scalar(scope, kind, depth=2), kind)

    def key(self, scope):
        """Return a term for GROUP BY or ORDER BY, where a constant would be a position."""
        term = self.term(scope)
        return term if any(each.sql in term.sql for each in scope) else self.rng.choice(scope)

    def condition(self, scope):
        if self.chance(0.5):
            column, operator = self.rng.choice(scope), self.rng.choice(["=", "<>", "<>", "<=", ">=", ">"])
            return f"({column.sql} {operator} {self.literal(column.kind)})"
        forms = [each for each in words.SCALARS["boolean"] if self._has_operands(each, scope)]
        return self._filled(self.rng.choice(forms), scope, "boolean", 1)

    def equality(self, left, right):
        pairs = [(a, b) for a in left for b in of_kind(right, a.kind)]
        if not pairs:
            return "TRUE"
        a, b = self.rng.choice(pairs)
        return f"{a.sql} = {b.sql}"

    def aggregate(self, scope, over=""):
        forms = words.AGGREGATES if over or self.chance(0.8) else words.GROUP_AGGREGATES
        kind, form = self.rng.choice([each for each in forms if self._has_operands(each[1], scope)])
        tail = f" FILTER (WHERE {self.condition(scope)})" if self.chance(0.15) else ""
        return Term(self._filled(form.replace("{tail}", tail + over), scope, kind, 1), kind)

    def order(self, keys):
        return ", ".join(key + self.rng.choice(["", "", " DESC", " NULLS FIRST"]) for key in keys)

    def window(self, scope):
        """Return a window function that does not depend on the order of peers."""
        partition, order = self._partition(scope), f"ORDER BY {self.order([self.key(scope).sql])}"
        if self.chance(0.3):
            return Term(f"{self.rng.choice(['rank', 'dense_rank'])}() OVER ({partition}{order})", "int")
        frame = self.rng.choice(["", "", order, f"{order} GROUPS BETWEEN 1 PRECEDING AND CURRENT ROW"])
        return self.aggregate(scope, f" OVER ({partition}{frame})")

    def positional_window(self, scope):
        """Return a window function whose peers are equal in all of `scope`, and so are interchangeable."""
        window = f"{self._partition(scope)}ORDER BY {self.order([each.sql for each in scope])}"
        name, value = self.rng.choice(["lag", "lead", "first_value"]), self.rng.choice(scope)
        return self.rng.choice(
            [
                Term(f"row_number() OVER ({window})", "int"),
                Term(f"{name}({value.sql}) OVER ({window})", value.kind),
                self.aggregate(scope, f" OVER ({window} ROWS 2 PRECEDING)"),
            ]
        )

    def operands(self, form):
        return _OPERAND.findall(form)

    def with_operands(self, form, operands):
        remaining = iter(operands)
        return _OPERAND.sub(lambda _: next(remaining), form)

    def _partition(self, scope):
        return f"PARTITION BY {self.key(scope).sql} " if self.chance(0.5) else ""

    def _has_operands(self, form, scope):
        available = {"any", "tail", "boolean", *(each.kind for each in scope)}
        return available.issuperset(self.operands(form))

    def _filled(self, form, scope, kind, depth):
        chosen = {"same": kind, "any": self.rng.choice(scope).kind}
        return _OPERAND.sub(lambda match: self.scalar(scope, chosen.get(match[1], match[1]), depth), form)
