"""Compare a schema with the frozen one of the previous release; `schema` describes the lines.

``python -m tests.releases.compatibility`` writes the frozen schema from that release's source.
"""

import re
from pathlib import Path
from typing import NamedTuple

from tests.releases.workers import PREVIOUS, PREVIOUS_LEVEL, run_module

FROZEN = Path(__file__).with_name("frozen_schema.txt")

CONFIGS = ("routing._EncodedConfig", "routing._State")
"""The encoded Configs. They can gain fields that the previous level omits, but no type in them can grow."""

CATALOG = "routing.Catalog"
"""Rubberband embeds it as raw bytes."""

SHAPES = ("engine.Shape", "engine.ReadShape", "engine.JoinShape", "engine.CopyShape", "engine.MergeShape")

_ROOTS = ("decoder", "operator")
"""The kinds of new lines that need a declaration. Any other is reached through a declared addition."""

_ADDITIONS = "tests/releases/additions.py"
_IN_CONFIG = (
    "it is part of the Config, which routers compare by digest and older clients decode; "
    "append a top-level field to the encoding of the new level instead"
)
_IN_SHAPE = "a shape's length determines its class, and its bytes its id; add a tagged shape or node instead"
_RIGID = "older code refuses any further field; add a field to the enclosing struct instead"


class Addition(NamedTuple):
    """Something that the previous release lacks, the level that brings it, and what keeps it safe."""

    name: str
    level: int
    gate: str


class _Line(NamedTuple):
    kind: str
    options: list[str]
    members: list[str]


def incompatibilities(frozen, current, additions=(), renamed=None):
    """Return a message for each change that would break a mixed cluster, or that is not declared."""
    for old_name, new_name in (renamed or {}).items():
        current = _with_former_name(current, old_name, new_name)
    old, new = _parse(frozen), _parse(current)
    problems, added = [], [name for name in new.keys() - old.keys() if new[name].kind in _ROOTS]
    fixed = _fixed_types(old)
    for name, before in old.items():
        if name not in new:
            problems.append(f"{name} is missing; restore it, or list its new name in RENAMED in {_ADDITIONS}")
        elif change := _change(before, new[name]):
            problems.append(f"{name} {change}")
        else:
            for member in [each for each in new[name].members if each not in before.members]:
                if name in fixed:
                    problems.append(f"{name} cannot gain {member!r}: {fixed[name]}")
                elif before.kind == "struct" and " = " not in member:
                    problems.append(f"{name} has gained {member!r}, which older senders omit; add a default")
                else:
                    added.append(_addition_name(name, before.kind, member))
    return problems + _declaration_problems(set(added), additions)


def _parse(schema):
    lines = {}
    for line in schema.splitlines():
        head, *members = line.split("; ")
        kind, name, *options = head.split(" ")
        lines[name] = _Line(kind, options, members)
    return lines


def _with_former_name(schema, old_name, new_name):
    """Undo the renaming of a decoder, of a type or, as in ``routing.Join.host``, of an array's field."""
    schema = re.sub(rf"(?<![\w.]){re.escape(new_name)}(?!\w)", old_name, schema)
    (owner, _, old_field), new_field = old_name.rpartition("."), new_name.rpartition(".")[2]
    field = rf"^((?:struct {re.escape(owner)} array|namedtuple {re.escape(owner)}(?=;)).*; ){new_field}:"
    return re.sub(field, rf"\1{old_field}:", schema, flags=re.MULTILINE)


def _change(before, after):
    """Describe how a line has changed other than by growing, or return an empty string."""
    is_operator = before.kind == "operator"
    remedy = "add an operator with a new name" if is_operator else "append a field or add a message"
    if before[:2] != after[:2]:
        old, new = (" ".join([each.kind, *each.options]) for each in (before, after))
        return f"has changed from {old!r} to {new!r}; restore it, and {remedy} instead"
    if before.kind == "namedtuple" or before.options[:1] == ["array"]:
        for index, (old, new) in enumerate(zip(before.members, after.members, strict=False)):
            if old != new:
                return (
                    f"has {new!r} in place of {old!r} as field {index}; restore it, and {remedy} instead "
                    f"(if only a name has changed, list it in RENAMED in {_ADDITIONS})"
                )
    if lost := [each for each in before.members if each not in after.members]:
        return f"has lost or changed {lost[0]!r}; restore it, and {remedy} instead"
    return ""


def _fixed_types(lines):
    """Return, for each type that cannot grow, the reason and the alternative."""
    fixed = {name: _RIGID for name, x in lines.items() if x.kind == "namedtuple" or "strict" in x.options}
    fixed |= {name: _IN_SHAPE for name in _reachable(lines, SHAPES) if lines[name].kind == "struct"}
    return fixed | dict.fromkeys(_reachable(lines, (*CONFIGS, CATALOG)) - set(CONFIGS), _IN_CONFIG)


def _reachable(lines, roots):
    found, pending = set(), list(roots)
    while pending:
        if (name := pending.pop()) not in found:
            found.add(name)
            pending += (x for x in re.findall(r"[\w.]+", " ".join(lines[name].members)) if x in lines)
    return found


def _addition_name(owner, kind, member):
    if kind in ("struct", "enum"):
        return f"{owner}.{re.split('[: ]', member)[0]}"
    is_named_type = re.fullmatch(r"\w+\.[\w.]+", member)
    return member if is_named_type else f"{owner} {member}"


def _declaration_problems(added, additions):
    declared = {each.name for each in additions}
    problems = [
        f"{name} is new; make sure that release {PREVIOUS} never receives it or can ignore it, and declare "
        f"it in {_ADDITIONS}"
        for name in sorted(added - declared)
    ]
    for each in additions:
        if each.name not in added:
            problems.append(f"{each.name} is declared, but is not an addition; remove it from {_ADDITIONS}")
        elif each.level <= PREVIOUS_LEVEL or not each.gate:
            problems.append(f"{each.name} needs a level above {PREVIOUS_LEVEL} and a gate in {_ADDITIONS}")
    return problems


if __name__ == "__main__":
    FROZEN.write_text(run_module("schema", PREVIOUS))
