"""The names of the instructions and of their operands. `kernels.program_format` specifies their effects."""

from __future__ import annotations

from typing import NamedTuple

from crescando.engine.kernels import program_format as ops


class Signature(NamedTuple):
    """How an instruction is written.

    `inputs` names its registers; a last name that begins with ``*`` takes all that remain. `immediates` names
    the words x, y and z; a name that begins with ``@`` is that of a slot.
    """

    name: str
    inputs: tuple[str, ...]
    immediates: tuple[str, ...] = ()
    has_result: bool = True


SIGNATURES = {
    ops.LOAD: Signature("LOAD", ("places",), ("@layout", "column", "is_source")),
    ops.VALID: Signature("VALID", ("places",), ("@layout", "column", "is_source")),
    ops.ELEMENT: Signature("ELEMENT", ("index",), ("@array", "stride", "word")),
    ops.LOOKUP: Signature("LOOKUP", ("index",), ("@memo", "width", "returns")),
    ops.ARGUMENT: Signature("ARGUMENT", (), ("@value",)),
    ops.LINEAR: Signature("LINEAR", ("a", "b"), ("a_factor", "b_factor", "offset")),
    ops.MULTIPLY: Signature("MULTIPLY", ("a", "b")),
    ops.AND: Signature("AND", ("a", "b")),
    ops.OR: Signature("OR", ("a", "b")),
    ops.DIVIDE: Signature("DIVIDE", ("value",), ("offset", "divisor")),
    ops.WITHIN: Signature("WITHIN", ("value",), ("@interval",)),
    ops.MEMBER: Signature("MEMBER", ("value",), ("@members",)),
    ops.CHOOSE: Signature("CHOOSE", ("mask", "chosen", "other")),
    ops.FLOAT_KEY: Signature("FLOAT_KEY", ("value",)),
    ops.GUARD: Signature("GUARD", ("value", "mask"), ("low", "high")),
    ops.KEPT: Signature("KEPT", ("key",), ("@index", "@layout")),
    ops.FIND: Signature("FIND", ("*keys",), ("@frame",)),
    ops.TAKE: Signature("TAKE", ("value", "positions"), ("is_ascending",)),
    ops.STEPS: Signature("STEPS", ("key",), ("@steps",)),
    ops.KEEP: Signature("KEEP", ("value",), ("@interval", "is_inverted")),
    ops.EXPAND: Signature("EXPAND", ("first", "end", "scratch", "numbers"), ("", "is_bitwise")),
    ops.NUMBER: Signature("NUMBER", ("*keys",)),
    ops.ADD: Signature("ADD", ("group", "value"), ("word",), has_result=False),
    ops.LEAST: Signature("LEAST", ("group", "value"), ("word",), has_result=False),
    ops.ADD_FLOAT: Signature("ADD_FLOAT", ("group", "value"), ("word",), has_result=False),
    ops.LIST: Signature("LIST", ("group", "value", "mask"), ("region", "@bound"), has_result=False),
    ops.BEST: Signature("BEST", ("key", "group"), ("@limit", "tightens")),
    ops.COLLECT: Signature("COLLECT", ("*values",), ("@limit", "is_limited"), has_result=False),
    ops.CALL: Signature("CALL", ("*registers",), has_result=False),
    ops.SEARCH: Signature(
        "SEARCH", ("first", "end", "scratch", "numbers", "matched"), ("skip", "is_first_only")
    ),
    ops.MATCH: Signature("MATCH", ("positions", "matched", "bits"), has_result=False),
}


def _defaults(signature: Signature) -> dict[str, int]:
    names = [each.removeprefix("@") for each in (*signature.immediates, "", "", "")[:3]]
    return {name or f"unused {position}": 0 for position, name in enumerate(names)}


DEFAULT_IMMEDIATES = {operation: _defaults(each) for operation, each in SIGNATURES.items()}
"""By operation, its three immediates in their order, all zero."""
