"""The time zones of embedded sessions, and the start of their transactions."""

from __future__ import annotations

from time import time
from typing import NamedTuple
from weakref import WeakKeyDictionary

from crescando.client.execution.dispatcher import Dispatcher
from crescando.errors import PostgresError
from crescando.sql.clock import ACTUAL, Clock
from crescando.sql.dialects import POSTGRES
from crescando.sql.lexer import scan
from crescando.sql.postgres import zones
from crescando.transactions.dispatcher import TransactionDispatcher


class SetZone(NamedTuple):
    """SET or RESET of the time zone."""

    setting: str
    is_local: bool

    @classmethod
    def parse(cls, text: str) -> SetZone | None:
        """Return the command, or None if the statement is another one."""
        verb, *words = (x.value or x.text for x in scan(text, POSTGRES) if x.text not in (";", "=", ""))
        scope = words.pop(0) if words[:1] in (["local"], ["session"]) else ""
        match words:
            case (
                ["time", "zone", *rest]
                | ["timezone" | "TimeZone", "to", *rest]
                | ["timezone" | "TimeZone", *rest]
            ):
                value = "".join(rest)
            case _:
                return None
        if rest[1:] and rest[0] == "interval":
            value = f"interval '{rest[1]}' {' '.join(rest[2:])}"
        is_reset = (verb, value) in (("reset", ""), ("set", "default"), ("set", "local"))
        if not (checked := "UTC" if is_reset else verb == "set" and zones.checked(value)):
            raise PostgresError("22023", f'invalid value for parameter "TimeZone": "{value:.100}"')
        return cls(zones.setting_of(checked), scope == "local")


class Clocks:
    """The clocks of the sessions and transactions of one store."""

    def __init__(self) -> None:
        self._clocks = WeakKeyDictionary[Dispatcher, Clock]()

    def of(self, dispatcher: Dispatcher) -> Clock:
        """Return the clock for a statement. The first one of a transaction fixes its time."""
        if not isinstance(dispatcher, TransactionDispatcher):
            return self._clocks.get(dispatcher.home, ACTUAL)
        return self._clocks.get(dispatcher) or self._clocks.setdefault(
            dispatcher, Clock(time(), self.of(dispatcher.home).zone)
        )

    def apply(self, dispatcher: Dispatcher, command: SetZone) -> None:
        """Change a zone. A rollback does not undo the change to the session."""
        dispatcher.check_usable()
        if isinstance(dispatcher, TransactionDispatcher):
            self._clocks[dispatcher] = self.of(dispatcher)._replace(zone=command.setting)
        if not command.is_local:
            self._clocks[dispatcher.home] = Clock(zone=command.setting)
