"""The time zone of a Spark session: its name where the session is out of reach, and its rules."""

import datetime as dt
import os
import re
import time
from functools import cache
from typing import Any, NamedTuple

from crescando.catalog.datatypes.temporal.units import SECOND
from crescando.catalog.datatypes.temporal.zones import Period, definition_of

SETTING = "spark.sql.session.timeZone"

_UTC = re.compile(r"(Etc/)?(UTC|UCT|UT|GMT|Z|Zulu|Universal|Greenwich)?([-+]?0[0:]*)?")
_JAVA_ZONE = re.compile(r"""-Duser\.timezone=["']?([^\s"']+)""")
_JAVA_VARIABLES = ("JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "SPARK_SUBMIT_OPTS", "_JAVA_OPTIONS")
_JAVA_SETTINGS = ("spark.driver.defaultJavaOptions", "spark.driver.extraJavaOptions")

_TRANSITION = re.compile(r"at (\S+?T[\d:]+)(Z|[-+][\d:]+) to (Z|[-+][\d:]+)\]")
_EPOCH = dt.datetime(1970, 1, 1)
_SAMPLE_YEAR = 2101
"""Any common year in which the yearly rules apply."""


def is_utc(zone: str) -> bool:
    """Return whether a zone's name is one of those of UTC."""
    return bool(zone and _UTC.fullmatch(zone))


def default_zone() -> str:
    """Return the zone of the JVM that started this planner process, as far as the environment shows it."""
    named = _JAVA_ZONE.findall(" ".join(os.environ.get(name, "") for name in _JAVA_VARIABLES))
    if named:
        return str(named[-1])
    return "UTC" if time.timezone == time.altzone == 0 else f"the host's ({time.tzname[0]})"


def task_zone(default: str) -> str:
    """Return the zone of the running task's session. Spark passes only the settings that were set."""
    from pyspark import TaskContext

    context = TaskContext.get()
    if context is None or context.getLocalProperty("spark.sql.execution.id") is None:
        return "unknown"  # The action of an RDD passes no settings.
    named = _JAVA_ZONE.findall(" ".join(context.getLocalProperty(name) or "" for name in _JAVA_SETTINGS))
    return context.getLocalProperty(SETTING) or (named[-1] if named else default)


class Definitions(NamedTuple):
    """A zone as the arguments of the store's ``to_local`` and ``from_local``.

    Of two instants with the same local time, Spark means the earlier, and the store the later. In the second
    definition, clocks are therefore set back only once the repeated time has passed.
    """

    to_local: str
    from_local: str


@cache
def definitions(jvm: Any, zone: str) -> Definitions:
    """Return the JVM's rules for a zone. Python's database may be of another year."""
    rules = jvm.org.apache.spark.sql.catalyst.util.DateTimeUtils.getZoneId(zone).getRules()
    first = rules.getOffset(jvm.java.time.Instant.MIN).getTotalSeconds()
    history = _transitions(rules.getTransitions().toString())
    yearly = list(map(_yearly_rule, rules.getTransitionRules()))
    return Definitions(*(_definition(first, history, yearly, delays) for delays in (False, True)))


class _Transition(NamedTuple):
    """A change of the offset at a `local` time, by the clock before it. All fields are in seconds."""

    local: int
    before: int
    after: int

    @property
    def repeated(self) -> int:
        return max(self.before - self.after, 0)


def _definition(
    first: int, history: list[_Transition], yearly: list[tuple[str, _Transition]], delays: bool
) -> str:
    def local(change: _Transition) -> int:
        return change.local + (change.repeated if delays else 0)

    changes = [((local(x) - x.before) * SECOND, Period("Z", x.after * SECOND)) for x in history]
    if yearly:
        (_, start), _ = yearly
        days = ",".join(f"{day}/{_clock(local(change))}" for day, change in yearly)
        final = f"<Z>{_clock(-start.before)}<Z>{_clock(-start.after)},{days}"
    else:
        final = f"<Z>{_clock(-(history[-1].after if history else first))}"
    return definition_of("", Period("Z", first * SECOND), changes, final) if history else final


def _yearly_rule(rule: Any) -> tuple[str, _Transition]:
    """Return a rule's day in POSIX's form, and its transition, whose time counts from that day.

    Java means the first given weekday from some day of the month, but POSIX has only the days 1, 8, 15 and
    22. "The first Sunday from the 25th" thus becomes "72 hours after the first Thursday from the 22nd".
    """
    (change,) = _transitions(rule.createTransition(_SAMPLE_YEAR).toString())
    month, earliest = rule.getMonth().getValue(), rule.getDayOfMonthIndicator()
    if earliest < 0:  # The last such weekday up to a day that counts from the month's end.
        following = dt.datetime(_SAMPLE_YEAR + month // 12, month % 12 + 1, 1)
        earliest = (following + dt.timedelta(days=earliest - 6)).day
    week = min((earliest - 1) // 7, 3)
    start = dt.datetime(_SAMPLE_YEAR, month, 7 * week + 1)
    weekday = (rule.getDayOfWeek().getValue() - (earliest - start.day)) % 7
    day = start + dt.timedelta(days=(weekday - start.isoweekday()) % 7)
    return f"M{month}.{week + 1}.{weekday}", change._replace(local=change.local - _seconds(day))


def _transitions(described: str) -> list[_Transition]:
    """Parse Java's descriptions, such as ``Transition[Gap at 1916-04-30T23:00+01:00 to +02:00]``."""
    return [
        _Transition(_seconds(dt.datetime.fromisoformat(local)), _offset(before), _offset(after))
        for local, before, after in _TRANSITION.findall(described)
    ]


def _seconds(local: dt.datetime) -> int:
    return (local - _EPOCH) // dt.timedelta(seconds=1)


def _offset(described: str) -> int:
    return int((dt.time.fromisoformat(f"00:00{described}").utcoffset() or dt.timedelta()).total_seconds())


def _clock(seconds: int) -> str:
    minutes, rest = divmod(abs(seconds), 60)
    return f"{'-' if seconds < 0 else ''}{minutes // 60}:{minutes % 60:02}:{rest:02}"
