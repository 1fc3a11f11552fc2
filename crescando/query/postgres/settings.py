"""SET, RESET and SHOW in embedded sessions, apart from the settings of `clocks` and of transactions."""

from typing import TYPE_CHECKING, NamedTuple, cast

from crescando.client.data.answer import Answer
from crescando.client.execution.dispatcher import Dispatcher
from crescando.expressions.values.columns import string_column
from crescando.query.postgres.timeouts import TIMEOUTS, SetTimeout, timeout_of
from crescando.schema import ColumnDef, DataType
from crescando.sql.ignored_settings import require_harmless
from crescando.sql.parser.cursor import Cursor
from crescando.sql.postgres.ddl_reader import DdlParser
from crescando.sql.postgres.settings import SERVER_VERSION, SERVER_VERSION_NUMBER, format_duration
from crescando.sql.tree import Parsed
from crescando.types import Position

if TYPE_CHECKING:
    from crescando.client.transactions.dispatcher import TransactionDispatcher

REUSE = "crescando.reuse"

_ISOLATION = "transaction_isolation"
_CONSTANTS = {"server_version": SERVER_VERSION, "server_version_num": SERVER_VERSION_NUMBER}
_SPELLINGS = {"crescando . reuse": REUSE, "transaction isolation level": _ISOLATION}

_BOOLEANS = {
    **dict.fromkeys(("on", "true", "yes", "1", "default"), True),
    **dict.fromkeys(("off", "false", "no", "0"), False),
}


class Setting(NamedTuple):
    """A statement that changes or shows a setting. A SET that has no effect does neither."""

    reuse: bool | None = None
    timeout: SetTimeout | None = None
    shown: str = ""

    @classmethod
    def parse(cls, text: str) -> Setting | None:
        """Return the command, or None for RESET or SHOW of another setting."""
        parser = DdlParser(text)
        verb = parser.accept("set local", "set session", "set", "reset", "show")
        if verb == "show" and (name := parser.accept(*_SPELLINGS, *_CONSTANTS, *TIMEOUTS, _ISOLATION)):
            setting = cls(shown=_SPELLINGS.get(name, name))
        elif parser.accept("crescando . reuse"):
            setting = cls(_read_reuse(parser, verb))
        elif name := parser.accept(*TIMEOUTS):
            setting = cls(timeout=SetTimeout.read(parser, verb, name))
        elif verb.startswith("set"):
            require_harmless(Parsed(text, parser.setting("set"), ()))
            setting = cls()
        else:
            return None
        parser.finish()
        return setting

    @property
    def columns(self) -> tuple[ColumnDef, ...]:
        """The columns of the result."""
        return (ColumnDef(self.shown, DataType.STRING),) if self.shown else ()

    def apply(self, dispatcher: Dispatcher) -> Answer | None:
        """Execute the statement. It changes no result, so it need not wait for earlier ones."""
        dispatcher.check_usable()
        if self.reuse is not None:
            dispatcher.reuse.is_on = self.reuse
        if self.timeout is not None:
            self.timeout.apply(dispatcher)
        if not self.shown:
            return None
        value = string_column(DataType.STRING, [_current_value(dispatcher, self.shown)], None)
        return Answer.of(Position(0), (self.shown,), [value])


def _current_value(dispatcher: Dispatcher, name: str) -> str:
    if name in TIMEOUTS:
        return format_duration(round(1000 * timeout_of(dispatcher, name)))
    if name == REUSE:
        return "on" if dispatcher.reuse.is_on else "off"
    if name != _ISOLATION:
        return _CONSTANTS[name]
    if dispatcher.is_transaction:
        return cast("TransactionDispatcher", dispatcher).mode.level or "serializable"
    return "read committed"  # The level of BEGIN.


def _read_reuse(cursor: Cursor, verb: str) -> bool:
    """Read the new value, which follows the name of the setting."""
    if verb == "set local":
        raise cursor.unsupported(f"SET LOCAL {REUSE}", "use SET and RESET")
    if verb == "reset":
        return True
    cursor.expect("=", "to")
    token = cursor.take()
    if (is_on := _BOOLEANS.get(token.value.lower())) is None:
        raise cursor.failure(f'parameter "{REUSE}" requires a Boolean value', token.start, "22023")
    return is_on
