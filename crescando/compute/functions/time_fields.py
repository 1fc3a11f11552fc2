"""``extract`` and ``date_part`` with any unit. The binder uses faster operators for the usual literals."""

from decimal import Decimal
from typing import Any

from crescando.catalog.datatypes.temporal import fields
from crescando.catalog.datatypes.temporal.units import DAY, MICROS, MONTH_DAYS, SECOND, divided
from crescando.catalog.datatypes.temporal.zones import zone_of
from crescando.catalog.datatypes.vardecimal import UNROUNDED
from crescando.compute.expressions.wide_scalars import divide
from crescando.compute.functions.registry import define

SCALES = {"epoch": 6, "second": 6, "millisecond": 3}


def _field(kind: str, unit: str, value: Any, zone: str) -> int:
    """Return a field, in microseconds if it can have a fraction."""
    if kind == "interval":
        return fields.interval_field(unit, value)
    if kind == "date":
        return int(value * DAY // SECOND) if unit == "epoch" else fields.DATE_FIELDS[unit](value)
    offset = zone_of(zone).period(value).offset
    day, clock = (0, value) if kind == "time" else divmod(value + offset, DAY)
    if unit == "epoch":
        return int(value)
    if unit in MICROS:
        return fields.clock_field(unit, clock)
    if unit in fields.ZONE_FIELDS:
        return fields.ZONE_FIELDS[unit](offset)
    number = fields.DATE_FIELDS[unit](day)
    return number * DAY + clock if unit == "julian" else number


def _seconds(micros: int, size: int = SECOND) -> float:
    """Convert whole seconds and their fraction separately, which decides the last digit."""
    seconds, fraction = divided(micros, SECOND)
    return seconds * (SECOND // size) + fraction / size


def _register(kind: str) -> None:
    arguments = f"text {kind}{' zone' * (kind == 'timestamptz')}"

    @define("times", f"field_of_{kind}", f"extract: {arguments} -> numeric")
    def extract(word: str, value: Any, zone: str = "UTC") -> Decimal:
        """A field, such as `year`, `dow` or `epoch`."""
        number = _field(kind, unit := fields.field_named(word, kind), value, zone)
        if kind == "date":
            return Decimal(number)
        if unit == "julian":
            return UNROUNDED.add(number // DAY, divide(Decimal(number % DAY), Decimal(DAY)))
        return Decimal(f"{number}e-{SCALES.get(unit, 0)}")

    def date_part(word: str, value: Any, zone: str = "UTC") -> float:
        """Like `extract`, as a float."""
        number = _field(kind, unit := fields.field_named(word, kind), value, zone)
        if unit == "julian":
            return number // DAY + _seconds(number % DAY) / (DAY // SECOND)
        if unit != "epoch":
            return _seconds(number, MICROS[unit]) if unit in SCALES else float(number)
        if kind != "interval":
            return number / 1e6
        (years, months), total = divided(value[0], 12), float(value[2]) / SECOND
        for micros in (years * fields.YEAR, months * MONTH_DAYS * DAY, value[1] * DAY):
            total += micros // SECOND
        return total

    if kind != "date":
        define("times", f"part_of_{kind}", f"date_part: {arguments} -> float8")(date_part)


for _kind in ("date", "time", "timestamp", "timestamptz", "interval"):
    _register(_kind)
