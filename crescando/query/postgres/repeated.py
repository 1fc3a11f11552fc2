"""The cache entry with which a statement that is one operation runs again without a translation."""

from asyncio import _get_running_loop
from collections.abc import Hashable
from typing import TYPE_CHECKING, Any

from msgspec import Struct

from crescando.client.data.answer import Answer
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.common.lazy import lazy_import
from crescando.query.execute.plans import SqlPlan
from crescando.query.postgres.parameters import Parameters
from crescando.query.postgres.results import presented
from crescando.sql.clock import CLOCK, Clock
from crescando.sql.postgres.statements import Translated

if TYPE_CHECKING:
    from crescando.sql.postgres import inputs
else:
    lazy_import(globals(), "crescando.sql.postgres", "inputs")


def key_of(text: str, parameters: Parameters) -> Hashable:
    """Return the key of a `Repeated` in the statement cache."""
    return Repeated, text, parameters.oids, parameters.are_named


def may_repeat(translated: Translated) -> bool:
    """Return whether one plan suits all values of the parameters, and needs no check before it runs."""
    depends_on_more = translated.plugin_types or translated.needs_refresh or translated.calls_source
    return not (translated.specialized or translated.unused or depends_on_more)


def takes_values(translated: Translated, parameters: Parameters) -> bool:
    """Return whether a translation runs with values of these types as they are."""
    pairs = zip(parameters.oids, translated.parameter_oids, strict=True)
    return translated.is_direct and all(given or oid in inputs.PLAIN for given, oid in pairs)


class Repeated(Struct):
    """The plan of a text for some types of its parameters, for one `catalog` and one session's `clock`.

    If it `takes_values`, the plan runs with the caller's parameters as they are.
    """

    translated: Translated
    plan: SqlPlan
    catalog: Catalog
    clock: Clock
    takes_values: bool

    def answer_now(self, session: Dispatcher, parameters: Parameters) -> Answer | None:
        """Return the result of a query that a lookup in this process can answer."""
        # The tasks of an event loop share their batches instead; see `Dispatcher.send_one`.
        if not self.plan.was_direct or (session.party is None and _get_running_loop() is not None):
            return None
        if self.takes_values and self.clock is CLOCK.get():
            found = self.plan.answer_now(session, parameters.values)
        else:
            clock = self.clock.started()
            found = clock.run(self.plan.answer_now, session, clock.run(self._values_for, parameters))
        return None if found is None else presented(found, self.translated)

    def start(self, session: Dispatcher, parameters: Parameters) -> Any:
        """Return the handle from `SqlPlan.start`, or None. The caller sets the statement's clock."""
        values = parameters.values if self.takes_values else self._values_for(parameters)
        return self.plan.start(session, values, needs_handle=True)

    def _values_for(self, parameters: Parameters) -> tuple[Any, ...]:
        return tuple(self.translated.bind(parameters.read_as(self.translated.parameter_oids)))
