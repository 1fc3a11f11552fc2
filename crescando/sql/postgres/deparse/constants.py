"""Prints types and constants as PostgreSQL does."""

import re
from datetime import UTC

from crescando.catalog.datatypes.array_literals import join_array, lower_bound, mapped, split_array
from crescando.catalog.originals import Mention
from crescando.sql.postgres import literals, oids
from crescando.sql.postgres.inputs import parser
from crescando.sql.postgres.types import WITH_PRECISION, Type
from crescando.sql.printer import quoted

_CANONICAL = frozenset({"int2", "int4", "int8", "uuid", "jsonb", "date", "interval", "inet", "cidr"})
_ZEROS = re.compile(r"(\.\d*?)0+$")


def type_name(kind: Type) -> str:
    """Return the template of a type with its modifiers."""
    if kind.enum:
        return f"{Mention('type', str(kind.enum.oid))}{'[]' * kind.is_array}"
    if kind.name == "bpchar" and not kind.length:  # The word character would mean one character.
        return "bpchar" + "[]" * kind.is_array
    if kind.name == "bit":
        return f"bit({kind.length})"
    if kind.name in WITH_PRECISION and kind.length:
        return re.sub(r"^\w+", rf"\g<0>({kind.length - 1})", str(kind))
    return oids.type_name(kind.oid, kind.field("", (0, 0)).typmod)


def number(digits: str) -> str:
    """Return a number literal, which may have a sign."""
    return constant(digits, Type(literals.number_type(digits.lstrip("-"))))


def constant(string: str, kind: Type) -> str:
    """Return a literal of a type. Its meaning depends neither on the time nor on the time zone."""
    if kind.enum:
        return f"'{_labels(string, str(kind.enum.oid), kind)}'::{type_name(kind)}"
    if kind.is_array:
        elements = mapped(lambda each: _output(each, kind.element), split_array(string))
        return f"{quoted(join_array(elements))}::{type_name(kind)}"
    output = _output(string, kind)
    if kind.name == "bool":
        return "true" if output == "t" else "false"
    is_bare = output[:1].isdigit() and (kind.name == "int4" or (kind.name == "numeric" and "." in output))
    if is_bare and not kind.length:
        return output
    return f"{output if is_bare else quoted(output)}::{type_name(kind)}"


def _labels(string: str, oid: str, kind: Type) -> str:
    if not kind.is_array:
        return str(Mention("label", oid, string))
    labels = split_array(string)
    lower = lower_bound(labels)
    listed = ",".join("NULL" if each is None else str(Mention("element", oid, each)) for each in labels)
    return f"[{lower}:{lower + len(labels) - 1}]=" * (lower != 1) + f"{{{listed}}}"


def _output(string: str, kind: Type) -> str:
    parse = parser(kind.oid)
    match kind.name:
        case "bool":
            return "t" if parse(string) else "f"
        case "numeric":
            return f"{parse(string):f}"
        case "bytea":
            return f"\\x{parse(string).hex()}"
        case "time" | "timestamp":
            return _ZEROS.sub(r"\1", str(parse(string)))
        case "timestamptz":
            return _ZEROS.sub(r"\1", str(parse(string).astimezone(UTC).replace(tzinfo=None))) + "+00"
    return str(parse(string)) if kind.name in _CANONICAL else string
