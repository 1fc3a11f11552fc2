"""Decide what the store evaluates for a predicate.

For example, on a table with a ``timestamp`` column ``ts``, in a session in Europe/Berlin:

- ``id > 5`` has no `Doubts`, and is used as written.
- ``ts >= '2026-03-02'`` depends on the zone, and the store cannot parse ``id <=> 5``. Spark resolves both,
  and the first is translated to ``ts >= TIMESTAMP '2026-03-01 23:00:00+00:00'``.
- ``strpos(name, 'x') / 2 = 1`` divides integers, which is a doubt. But Spark has no such function, so only
  the store's meaning is possible, and it is used as written.
- ``strpos(name, 'x') = 1 AND ts >= '2026-03-02'`` is refused: Spark cannot resolve it, and the store would
  use the wrong zone.
"""

from contextlib import suppress
from functools import partial, reduce
from typing import Any

from crescando.errors import PredicateError, StatementError, TypeMismatchError
from crescando.schema import TableSchema
from crescando.spark.predicates.catalyst import UnsupportedError, condition_of
from crescando.spark.predicates.conjuncts import conjuncts
from crescando.spark.predicates.doubts import Doubts, doubts_about
from crescando.spark.predicates.predicate import NEEDS_JVM, Predicate, refusal, zone_refusal
from crescando.spark.predicates.sessions import ClassicSession, RejectedError, RemoteSession, Session, jvm
from crescando.spark.predicates.translation import Translator
from crescando.spark.predicates.zones import Definitions, default_zone, definitions, is_utc

_SIMPLER = "compare columns with constants instead, or in a read, filter the frame with where()"


def resolve_predicate(written: str, table: TableSchema, session: Session | None) -> Predicate:
    """Resolve the predicate of an option on a table or view. A planner process has no `session`.

    Raises
    ------
    StatementError
        If the predicate is invalid, or the store cannot select the rows that Spark would.
    """
    try:
        doubts = doubts_about(written, table)
    except StatementError as error:
        if not isinstance(session, ClassicSession):
            raise
        return _in_spark_only(written, table, session, error)
    if not doubts.in_any_zone and not doubts.zone:
        return Predicate(written, written)
    if session is None:
        _require_no_translation(written, doubts)
        return Predicate(written, written, default_zone=default_zone())
    is_zone_right = not doubts.zone or is_utc(session.zone)
    if is_zone_right and not doubts.in_any_zone:
        return Predicate(written, written)
    if isinstance(session, RemoteSession):
        if doubts.in_any_zone and session.accepts(written, table):
            _require_no_translation(written, doubts)
        alternative = NEEDS_JVM
    else:
        try:
            return _in_both(written, table, session, doubts, is_zone_right)
        except RejectedError as error:
            alternative = f"write it in Spark's SQL ({error})"
    if not is_zone_right:
        raise zone_refusal(written, session.zone, alternative)
    return Predicate(written, written)


def resolve_condition(plan: Any, table: TableSchema, session: ClassicSession) -> Predicate:
    """Like `resolve_predicate`, for the condition of an analyzed ``Filter``."""
    written = plan.condition().sql()
    try:
        return _translated(written, plan, table, session)
    except RejectedError as error:
        raise refusal(written, "is invalid", str(error)) from None


def conjunction(first: Predicate, second: Predicate) -> Predicate:
    """Return the predicate of the rows that match two others."""
    identity = repr([each.identity or each.written for each in (first, second)])
    return Predicate(
        f"({first.written}) AND ({second.written})", f"({first.sql}) AND ({second.sql})", identity
    )


def _in_both(
    written: str, table: TableSchema, session: ClassicSession, doubts: Doubts, is_zone_right: bool
) -> Predicate:
    """Resolve a predicate that the store accepts with doubts. Raise `RejectedError` if Spark does not."""
    plan = session.filter(written, table)
    if doubts.quoting.startswith('"') and session.quotes_names:
        doubts.quoting = ""
    if doubts.quoting or doubts.spelling:
        with suppress(UnsupportedError):
            condition_of(plan)  # A constant that fails, as in "id" = 1, rules out Spark's meaning.
        _require_unambiguous(written, doubts)
    try:
        translated = _translated(written, plan, table, session)
    except PredicateError:
        # The part that has no translation may need none.
        if len(parts := conjuncts(written)) == 1:
            raise
        translated = reduce(conjunction, (resolve_predicate(each, table, session) for each in parts))
        translated = Predicate(written, translated.sql, translated.identity)
    # Earlier releases have recorded the digest of the written form for such a job.
    return Predicate(written, translated.sql) if is_zone_right else translated


def _in_spark_only(
    written: str, table: TableSchema, session: ClassicSession, failure: StatementError
) -> Predicate:
    """Resolve a predicate for which the store reports a `failure`."""
    try:
        return _translated(written, session.filter(written, table), table, session)
    except RejectedError as error:
        if isinstance(failure, PredicateError):
            raise refusal(
                written, "is invalid", f"Spark reports {error}; the store reports: {failure.message}"
            ) from None
        raise failure from None
    except PredicateError:
        if isinstance(failure, TypeMismatchError):  # It is more specific than the cast that Spark has added.
            raise failure from None
        raise


def _translated(written: str, plan: Any, table: TableSchema, session: ClassicSession) -> Predicate:
    translator = Translator(table, partial(_zone, session.zone), is_ansi=session.is_ansi)
    try:
        condition = condition_of(plan)
        sql = translator.sql(condition.root)
    except UnsupportedError as error:
        raise refusal(
            written, f"uses {error}, which the store cannot evaluate as Spark does", _SIMPLER
        ) from None
    try:
        spelling = doubts_about(sql, table).spelling
    except StatementError as error:
        problem = error.message if isinstance(error, PredicateError) else str(error)
        raise refusal(written, f"cannot be evaluated by the store ({problem})", _SIMPLER) from None
    _require_unambiguous(written, Doubts(spelling=spelling))
    # A rerun has another time.
    return Predicate(written, sql, f"{written} in {session.zone}" if condition.uses_clock else sql)


def _zone(name: str) -> Definitions | None:
    return None if is_utc(name) else definitions(jvm(), name)


def _require_unambiguous(written: str, doubts: Doubts) -> None:
    if doubts.quoting.startswith("'"):
        problem = f"has {doubts.quoting}, whose doubled quote this version of Spark would drop"
        raise refusal(written, problem, "escape the quote with a backslash")
    if doubts.quoting:
        raise refusal(
            written,
            f"has {doubts.quoting}, which is a string in Spark's SQL, but a column in the store's",
            "put a column in backticks, and a string in single quotes",
        )
    if doubts.spelling:
        raise refusal(
            written,
            f"has {doubts.spelling}, which Spark evaluates on strings, but the store on their values",
            "spell the constant as Spark shows the column's values, cast the column to STRING, or in a read, "
            "use the option query",
        )


def _require_no_translation(written: str, doubts: Doubts) -> None:
    _require_unambiguous(written, doubts)
    if doubts.semantics:
        problem = f"has {doubts.semantics}, which may mean something else to the store than to Spark"
        raise refusal(written, problem, f"{NEEDS_JVM}; {_SIMPLER}")
