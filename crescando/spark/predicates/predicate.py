"""A resolved predicate, as it passes from the driver to Spark's planners and tasks."""

from collections.abc import Mapping

import msgspec

from crescando.client.bulk.replace_where import TranslatedPredicate
from crescando.errors import PredicateError
from crescando.spark.predicates.zones import is_utc, task_zone

RESOLVED_OPTION = "crescando.predicate"
"""The option in which the optimizer rule passes a `Predicate`, as JSON."""

CONDITION_OPTION = "crescando.condition"
"""The option with which ``Overwrites.java`` marks a write that has a condition in Spark's own syntax."""

NEEDS_JVM = "use a session with pushdown, from crescando.spark.configure and without Spark Connect"

_SHOWN_CHARACTERS = 200


class Predicate(msgspec.Struct, frozen=True):
    """A predicate as it was `written`, and the store's `sql` that selects the same rows.

    Attributes
    ----------
    identity : str or None
        Identifies it in a job's fingerprint; see `TranslatedPredicate`.
    default_zone : str or None
        Set if `sql` is right only in UTC, and no process on the driver knew the session's zone. It is the
        zone of a session that sets none. Each task must then call `check_task`.
    """

    written: str
    sql: str
    identity: str | None = None
    default_zone: str | None = None

    @property
    def assumes_utc(self) -> bool:
        return self.default_zone is not None

    def check_zone(self, zone: str) -> None:
        """Raise `PredicateError` if `sql` is wrong in a session with this zone."""
        if self.assumes_utc and not is_utc(zone):
            raise zone_refusal(self.written, zone, NEEDS_JVM)

    def encode(self) -> str:
        return msgspec.json.encode(self).decode()

    @staticmethod
    def among(options: Mapping[str, str]) -> Predicate | None:
        """Return the predicate that the optimizer rule has added to some options, if it has."""
        encoded = options.get(RESOLVED_OPTION)
        return None if encoded is None else msgspec.json.decode(encoded, type=Predicate)

    def for_load(self) -> TranslatedPredicate:
        """Return the argument ``replace_where`` of `Session.begin_load`."""
        return TranslatedPredicate.of(self.sql, self.written, self.identity)


def check_task(predicate: Predicate | None) -> None:
    """Raise `PredicateError` if a predicate's SQL is wrong in the zone of the running task's session."""
    if predicate is not None and predicate.default_zone is not None:
        predicate.check_zone(task_zone(predicate.default_zone))


def refusal(written: str, problem: str, remedy: str) -> PredicateError:
    """Return the error for a predicate that the store cannot evaluate as Spark would."""
    shown = written if len(written) <= _SHOWN_CHARACTERS else f"{written[:_SHOWN_CHARACTERS]}..."
    return PredicateError(f"the predicate ({shown}) {problem}: {remedy}", sqlstate="0A000")


def zone_refusal(written: str, zone: str, alternative: str) -> PredicateError:
    """Return the error for a predicate that depends on a zone other than UTC, and cannot be translated."""
    return refusal(
        written,
        f"depends on the session's time zone, which is {zone}, but the store would evaluate it in UTC",
        "compare timestamps only with constants that have an offset, such as '2026-03-02 00:00:00+01:00', "
        f"or {alternative}",
    )
