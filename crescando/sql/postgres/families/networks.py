"""Binds the aggregates of ``cidr``, which PostgreSQL computes as ``inet``."""

from collections.abc import Sequence

from crescando.sql.postgres.rules import CALLS, Call
from crescando.sql.postgres.types import Type
from crescando.sql.postgres.values import Value, converted


@CALLS.on("min", "max")
def _extreme(name: str, arguments: Sequence[Value], call: Call) -> Value | None:
    is_cidr = [each.type for each in arguments] == [Type("cidr")]
    return converted(Value(call(name, arguments), Type("cidr")), Type("inet")) if is_cidr else None
