"""The time zones and search paths of embedded sessions, and the start of their transactions."""

from functools import partial
from time import time
from typing import TYPE_CHECKING, NamedTuple, cast
from weakref import WeakKeyDictionary, ref

from msgspec.structs import replace

from crescando.client.execution.dispatcher import Dispatcher
from crescando.common.lazy import lazy_import
from crescando.common.threads import Mutex
from crescando.errors import PostgresError
from crescando.sql.clock import ACTUAL, Clock
from crescando.sql.dialects import POSTGRES
from crescando.sql.lexer import scan
from crescando.sql.parser.cursor import Cursor
from crescando.sql.search_path import DEFAULT_SETTING, setting_of

if TYPE_CHECKING:
    from crescando.catalog.datatypes.temporal.datetime_strings import date_order
    from crescando.client.transactions.dispatcher import TransactionDispatcher
    from crescando.sql.postgres import zones
else:
    lazy_import(globals(), "crescando.catalog.datatypes.temporal.datetime_strings", "date_order")
    lazy_import(globals(), "crescando.sql.postgres", "zones")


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


class SetPath(NamedTuple):
    """SET or RESET of ``search_path``."""

    setting: str
    is_local: bool

    @classmethod
    def parse(cls, text: str) -> SetPath | None:
        """Return the command, or None if the statement is another one."""
        cursor, setting = Cursor.of(text, POSTGRES), DEFAULT_SETTING
        verb = cursor.accept("set local", "set session", "set", "reset")
        if not cursor.accept(
            *(["search_path"] if verb == "reset" else ["search_path to", "search_path =", "schema"])
        ):
            return None
        if verb != "reset" and not cursor.accept("default"):
            setting = setting_of(cursor.listed(lambda: cursor.value_of("word", "quoted", "string")))
        cursor.finish()
        return cls(setting, verb == "set local")


class SetDateOrder(NamedTuple):
    """SET of a ``DateStyle`` with the format ISO and an order, or its RESET."""

    setting: str
    is_local: bool

    @classmethod
    def parse(cls, text: str) -> SetDateOrder | None:
        """Return the command, or None if the statement is another one."""
        cursor = Cursor.of(text, POSTGRES)
        verb = cursor.accept("set local", "set session", "set", "reset")
        if not cursor.accept(*(["datestyle"] if verb == "reset" else ["datestyle to", "datestyle ="])):
            return None
        order: str | None = "MDY"
        if verb != "reset" and not cursor.accept("default"):
            order = date_order(
                ",".join(cursor.listed(lambda: cursor.value_of("word", "quoted", "string"))), ""
            )
        cursor.finish()
        return cls(order, verb == "set local") if order else None


SetClock = SetZone | SetPath | SetDateOrder


def parse_setting(text: str) -> SetClock | None:
    """Return a command that changes a clock, or None if the statement is another one."""
    return SetZone.parse(text) or SetPath.parse(text) or SetDateOrder.parse(text)


class Clocks:
    """The clocks of the sessions and transactions of one store."""

    def __init__(self) -> None:
        self._clocks = WeakKeyDictionary[Dispatcher, Clock]()
        self._lock = Mutex()
        self._has_settings = False

    def of(self, dispatcher: Dispatcher) -> Clock:
        """Return the clock for a statement. The first one of a transaction fixes its time."""
        if not dispatcher.is_transaction:
            return self._clocks.get(dispatcher.session, ACTUAL) if self._has_settings else ACTUAL
        return self._clocks.get(dispatcher) or self._clocks.setdefault(
            dispatcher, self.of(dispatcher.home)._replace(start_s=time())
        )

    def apply(self, dispatcher: Dispatcher, command: SetClock) -> None:
        """Change a setting. A rollback of the dispatcher's transaction undoes that."""
        dispatcher.check_usable()
        self._has_settings = True
        for each in _owners(dispatcher, command.is_local):
            old = self.of(each)
            if dispatcher.is_transaction:
                undo = partial(self._restore, ref(each), command, old)
                cast("TransactionDispatcher", dispatcher).on_rollback(undo)
            if isinstance(command, SetZone):
                self._clocks[each] = old._replace(zone=command.setting)
            elif isinstance(command, SetDateOrder):
                self._clocks[each] = old._replace(path=replace(old.path, date_order=command.setting))
            else:
                self._clocks[each] = old._replace(path=old.path.with_setting(command.setting))

    def _restore(self, owner: ref[Dispatcher], command: SetClock, old: Clock) -> None:
        """Undo a command, but keep the other settings, which another thread may have changed."""
        if (dispatcher := owner()) is None:
            return
        new = self.of(dispatcher)
        if isinstance(command, SetZone):
            self._clocks[dispatcher] = new._replace(zone=old.zone)
        elif isinstance(command, SetDateOrder):
            self._clocks[dispatcher] = new._replace(path=replace(new.path, date_order=old.path.date_order))
        else:
            self._clocks[dispatcher] = new._replace(path=replace(new.path, items=old.path.items))

    def add_temporary(self, dispatcher: Dispatcher) -> None:
        """Give a session a temporary schema, unless it has one."""
        self._has_settings = True
        with self._lock:
            path = self.of(dispatcher.home).path
            name = path.temporary or path.with_temporary().temporary
            for each in _owners(dispatcher, False):
                self._clocks[each] = self.of(each)._replace(path=replace(self.of(each).path, temporary=name))


def _owners(dispatcher: Dispatcher, is_local: bool) -> list[Dispatcher]:
    """Return the transaction, if there is one, and its session unless a change `is_local`."""
    return [dispatcher] * dispatcher.is_transaction + [dispatcher.session] * (not is_local)
