"""The manual's tables of functions and types, which it takes from their registries."""

from collections.abc import Sequence

from crescando.catalog.datatypes.registry import TYPES
from crescando.compute.functions.registry import (
    FAMILY_OF,
    FUNCTIONS,
    IMPLICIT,
    NAMES,
    OVERLOADS,
    Overload,
    widened,
)


def reference_table(family: str) -> str:
    """Return the manual's table of the functions in a family that have SQL names, in Markdown."""
    rows = ["| Function | Result | Description | Aliases |", "| --- | --- | --- | --- |"]
    for op, function in FUNCTIONS.items():
        names = [name for name, each in NAMES.items() if each is function]
        if names and function.parameters and FAMILY_OF[op] == family:
            results = list(dict.fromkeys(widened(each.result).value for each in function.signatures))
            if len(results) > 1 and all(each.result is each.arguments[0] for each in function.signatures):
                results = [f"as `{function.parameters.partition(',')[0].rstrip('[')}`"]
            call, aliases = f"`{names[0]}({function.parameters})`", ", ".join(f"`{x}`" for x in names[1:])
            rows.append(f"| {call} | {' or '.join(results)} | {function.description} | {aliases} |")
    return "\n".join(rows)


def postgres_table(families: Sequence[str]) -> str:
    """Return the manual's table of the overloads in some families, in Markdown."""
    calls: dict[str, list[str]] = {}
    for name, listed in sorted(OVERLOADS.items()):
        for each, function in listed if name not in ("_", "cast") else ():
            if FAMILY_OF[function.operator] in families:
                calls.setdefault(function.operator, []).append(_call(each, function.is_variadic))
    rows = (("; ".join(dict.fromkeys(x)), FUNCTIONS[op].description) for op, x in calls.items())
    lines = (" | ".join(cell.replace("|", "\\|") for cell in row) for row in rows)
    return "\n".join(f"| {line} |" for line in ("Call | Description", "--- | ---", *lines))


def type_table() -> str:
    """Return the manual's table of the types, in Markdown."""
    rows = ["| Type | Also written | In PostgreSQL | Python |", "| --- | --- | --- | --- |"]
    scalars = (each for each in TYPES.values() if each.element is None)
    for name, each in {"decimal(p,s)" if x.digits[0] else x.name: x for x in scalars}.items():
        spellings = ", ".join(f"`{x.upper()}`" for x in each.spellings.split() if x != name.partition("(")[0])
        titles = ", ".join(f"`{x.title}`" for x in each.postgres)
        rows.append(f"| `{name}` | {spellings} | {titles} | `{type(each.sample).__name__}` |")
    return "\n".join([*rows, "| `int32[]`, `string[]` and so on | | `integer[]`, `text[]` | `list` |"])


def _call(overload: Overload, is_variadic: bool) -> str:
    names = (each for each in (*overload.arguments, overload.result) if each not in IMPLICIT)
    *kinds, result = (f"{each[1:]}[]" if each[0] == "_" else each for each in names)
    if overload.name.isidentifier():
        return f"`{overload.name}({', '.join(kinds + ['...'] * is_variadic)})` → {result}"
    return f"`{' '.join([*kinds[:-1], overload.name, kinds[-1]])}` → {result}"
