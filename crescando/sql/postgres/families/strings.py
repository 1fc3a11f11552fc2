"""Binds the string functions and pattern operators that a signature alone does not describe."""

from __future__ import annotations

from collections.abc import Sequence

from crescando.sql.postgres import rules
from crescando.sql.postgres.overloads import overloaded
from crescando.sql.postgres.types import BOOL, TEXT
from crescando.sql.postgres.values import Value, padded
from crescando.sql.tree import Node, literal


@rules.CALLS.on("~", "~*", "!~", "!~*")
def _matches(symbol: str, operands: Sequence[Value], _call: rules.Call) -> Value | None:
    if len(operands) != 2:
        return None
    flags = [Value(literal("i"), TEXT)] if "*" in symbol else []
    test = overloaded("regexp_like", [padded(operands[0]), operands[1], *flags])
    return Value(Node("not", this=test.node), BOOL) if test and "!" in symbol else test
