"""Recognizes a cast of a JSON member to a number, such as ``(data ->> 'calls')::bigint``.

The digits are read from the document. Evaluating each operator by itself would build and cache dictionaries
of mostly distinct strings, which costs several times as much as finding the member.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from crescando.compute.expressions.slices import is_readable
from crescando.compute.expressions.values import Value
from crescando.compute.functions.vectors import cached, completed_by, constant_of
from crescando.compute.statement.shape import Apply, Term

CASTS = frozenset({"cast", "float8in"})

_AS_TEXT = "json_get_text", "jsonb_get_text", "json_text_at", "jsonb_text_at"
_AS_JSON = "jsonb_get", "json_at"

Operator = Callable[[Apply, list[Value]], Value]


class MemberCast(NamedTuple):
    """A `cast` of a `member`. The call `between` them, ``trim`` or ``jsonb_scalar``, keeps a plain number."""

    cast: Apply
    between: Apply | None
    member: Apply

    def arguments(self) -> tuple[Term, ...]:
        """Return the document, the selector, and any further arguments of `between`."""
        return self.member.args + (self.between.args[1:] if self.between else ())

    def computed(self, values: Sequence[Value], apply: Operator) -> Value:
        """Return the numbers, given the values of `arguments`. `apply` computes a single operator."""
        operators = tuple([each.op for each in self if each is not None])
        return cached(operators, partial(self._numbers, apply), values, self.cast.type)

    def _numbers(self, apply: Operator, values: Sequence[Value]) -> Value:
        from crescando.compute.functions.json_vectors import extracted_numbers

        documents, selector, *json_types = values
        if all(constant_of(each) == "number" for each in json_types):
            found = extracted_numbers(self.cast.type, documents, selector, as_text=self.member.op in _AS_TEXT)
            if found is not None:
                return completed_by(found, partial(self._in_steps, apply), values)
        return self._in_steps(apply, values)

    def _in_steps(self, apply: Operator, values: Sequence[Value]) -> Value:
        documents, selector, *json_types = values
        strings = apply(self.member, [documents, selector])
        if self.between is not None:
            strings = apply(self.between, [strings, *json_types])
        return apply(self.cast, [strings])


def member_cast_of(cast: Apply) -> MemberCast | None:
    """Return the parts of a call of one of `CASTS`, if it converts a member to a number."""
    match cast.args[0]:
        case Apply() as member if member.op in _AS_TEXT:
            found = MemberCast(cast, None, member)
        case Apply("trim", (Apply() as member,)) as between if member.op in _AS_TEXT:
            found = MemberCast(cast, between, member)
        case Apply("jsonb_scalar", (Apply() as member, _)) as between if member.op in _AS_JSON:
            found = MemberCast(cast, between, member)
        case _:
            return None
    return found if is_readable(cast.type) else None
