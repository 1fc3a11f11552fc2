"""The names of the instructions and of their operands. `kernels.program_format` specifies their effects."""

from typing import NamedTuple

from crescando.compute.kernels import program_format as ops


class InstructionFormat(NamedTuple):
    """How an instruction is written.

    `inputs` names its registers; a last name that begins with ``*`` takes all that remain. `immediates` names
    the words x, y and z; a name that begins with ``@`` is that of a slot.
    """

    name: str
    inputs: tuple[str, ...]
    immediates: tuple[str, ...] = ()
    has_result: bool = True


SIGNATURES = {
    ops.LOAD: InstructionFormat("LOAD", ("places",), ("@layout", "column", "is_source")),
    ops.VALID: InstructionFormat("VALID", ("places",), ("@layout", "column", "is_source")),
    ops.ELEMENT: InstructionFormat("ELEMENT", ("index",), ("@array", "stride", "word")),
    ops.LOOKUP: InstructionFormat("LOOKUP", ("index",), ("@memo", "width", "returns")),
    ops.ARGUMENT: InstructionFormat("ARGUMENT", (), ("@value",)),
    ops.LINEAR: InstructionFormat("LINEAR", ("a", "b"), ("a_factor", "b_factor", "offset")),
    ops.MULTIPLY: InstructionFormat("MULTIPLY", ("a", "b")),
    ops.AND: InstructionFormat("AND", ("a", "b")),
    ops.OR: InstructionFormat("OR", ("a", "b")),
    ops.DIVIDE: InstructionFormat("DIVIDE", ("value",), ("offset", "divisor")),
    ops.WITHIN: InstructionFormat("WITHIN", ("value",), ("@interval",)),
    ops.MEMBER: InstructionFormat("MEMBER", ("value",), ("@members",)),
    ops.CHOOSE: InstructionFormat("CHOOSE", ("mask", "chosen", "other")),
    ops.FLOAT_KEY: InstructionFormat("FLOAT_KEY", ("value",)),
    ops.GUARD: InstructionFormat("GUARD", ("value", "mask"), ("low", "high")),
    ops.PROBE: InstructionFormat("PROBE", ("key", "*values"), ("@index", "@layout")),
    ops.FIND: InstructionFormat("FIND", ("*keys",), ("@frame",)),
    ops.TAKE: InstructionFormat("TAKE", ("value", "positions"), ("is_ascending",)),
    ops.STEPS: InstructionFormat("STEPS", ("key",), ("@steps",)),
    ops.KEEP: InstructionFormat("KEEP", ("value",), ("@interval", "is_inverted")),
    ops.EXPAND: InstructionFormat("EXPAND", ("first", "end", "scratch", "numbers"), ("", "is_bitwise")),
    ops.NUMBER: InstructionFormat("NUMBER", ("*keys",)),
    ops.ADD: InstructionFormat("ADD", ("group", "value"), ("word",), has_result=False),
    ops.LEAST: InstructionFormat("LEAST", ("group", "value"), ("word",), has_result=False),
    ops.ADD_FLOAT: InstructionFormat("ADD_FLOAT", ("group", "value"), ("word",), has_result=False),
    ops.LIST: InstructionFormat("LIST", ("group", "value", "mask"), ("region", "@bound"), has_result=False),
    ops.BEST: InstructionFormat("BEST", ("key", "group"), ("@limit", "tightens")),
    ops.COLLECT: InstructionFormat("COLLECT", ("*values",), ("@limit", "is_limited"), has_result=False),
    ops.CALL: InstructionFormat("CALL", ("*registers",), has_result=False),
    ops.SEARCH: InstructionFormat(
        "SEARCH", ("first", "end", "scratch", "numbers", "matched"), ("skip", "is_first_only")
    ),
    ops.MATCH: InstructionFormat("MATCH", ("positions", "matched", "bits"), has_result=False),
}


def _defaults(signature: InstructionFormat) -> dict[str, int]:
    names = [each.removeprefix("@") for each in (*signature.immediates, "", "", "")[:3]]
    return {name or f"unused {position}": 0 for position, name in enumerate(names)}


DEFAULT_IMMEDIATES = {operation: _defaults(each) for operation, each in SIGNATURES.items()}
"""By operation, its three immediates in their order, all zero."""
