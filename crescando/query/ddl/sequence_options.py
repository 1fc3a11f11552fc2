"""Applies the options of CREATE and ALTER SEQUENCE by PostgreSQL's rules."""

from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from crescando.catalog.constraints import Identity
from crescando.catalog.sequences import SERIALS, bounds_of, check_options, range_of
from crescando.errors import SpecError
from crescando.schema import ColumnDef


def with_options(column: ColumnDef, options: Mapping[str, Any]) -> ColumnDef:
    """Return the column of a sequence after the parser's `sequence_options`. A new one has no identity."""
    if (kind := options.get("type", column.type)) not in (*SERIALS, column.type):
        raise SpecError("sequence type must be smallint, integer, or bigint", sqlstate="22023")
    old = column.identity
    new = replace(old or Identity(), **{x: options[x] for x in ("step", "cycles", "cache") if x in options})
    least, greatest = range_of(kind)
    defaults = (1, greatest) if new.step > 0 else (least, -1)
    bounds = list(defaults)
    for at, name in enumerate(("minimum", "maximum")):
        if options.get(name) is not None:
            bounds[at] = options[name]
        elif old and name not in options:  # A bound that was the limit of the type follows the type.
            kept = bounds_of(old, column.type)[at]
            bounds[at] = range_of(kind)[at] if kept == range_of(column.type)[at] else kept
    start = options.get("start", old.start if old else bounds[new.step < 0])
    check_options(new := replace(new, start=start, minimum=bounds[0], maximum=bounds[1]), kind)
    low, high = (None if x == default else x for x, default in zip(bounds, defaults, strict=True))
    return replace(column, type=kind, identity=replace(new, minimum=low, maximum=high))
