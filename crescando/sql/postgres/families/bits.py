"""Binds ``bit(n)`` as a step between two casts, which is how programs turn a hash into a number.

The expression of such a value is the int64 that has these bits last, after zeros.
"""

from crescando.errors import PostgresError
from crescando.sql.postgres import rules
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.loose_constants import BIT_LITERAL, BYTES_HINT, adapted
from crescando.sql.postgres.types import BYTEA, INT4, INT8, TEXT, Type
from crescando.sql.postgres.values import Value, converted, padded, range_checked
from crescando.sql.tree import Node, function, literal

_BITS_MAX = 64
_HINT = "Cast a string or an integer to bit(n), and that to integer or bigint."


@rules.CASTS.on("bit")
def _cast(value: Value, kind: Type) -> Value:
    source = value.type
    if source == BIT_LITERAL:
        if kind != BYTEA:
            raise unsupported(f"a bit string as a value of type {kind}", BYTES_HINT)
        return adapted(value, kind)
    if kind.name == "bit" and (source.category in ("string", "unknown") or source in (INT4, INT8)):
        return Value(_bits(value, kind.length), kind)
    if kind == INT8:
        return Value(value.node, kind)
    if kind != INT4:
        raise unsupported(f"a cast from {source} to {kind}", _HINT)
    if source.length > 32:
        raise PostgresError("22003", "integer out of range")
    return Value(function("int4shl", value.node, literal(0)), kind)  # The shift makes bit 32 the sign.


def _bits(value: Value, length: int) -> Node:
    """Return the last bits of an integer, or the first of a string."""
    if not 1 <= length <= _BITS_MAX:
        raise unsupported(f"the type bit({length})", f"Use 1 to {_BITS_MAX} bits.")
    if value.type.is_integer:
        node = range_checked(value).node
    else:
        node = function("leading_bits", converted(padded(value), TEXT).node)
        if length < _BITS_MAX:
            node = function("int8shr", node, literal(_BITS_MAX - length))
    return node if length == _BITS_MAX else function("bitand", node, literal((1 << length) - 1))


@rules.KEYS.on("bit")
def _key(_value: Value, _is_ordered: bool) -> None:
    raise unsupported("a comparison of bit strings", _HINT)
