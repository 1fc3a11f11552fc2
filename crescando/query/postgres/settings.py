"""SET, RESET and SHOW in embedded sessions, apart from the settings of `clocks` and of transactions."""

from __future__ import annotations

from typing import NamedTuple

from crescando.client.data.answer import Answer
from crescando.client.execution.dispatcher import Dispatcher
from crescando.expressions.values.columns import string_column
from crescando.schema import ColumnDef, DataType
from crescando.sql.ignored_settings import require_harmless
from crescando.sql.parser.cursor import Cursor
from crescando.sql.postgres.reader import PostgresParser
from crescando.sql.tree import Parsed
from crescando.types import Position

REUSE = "crescando.reuse"

_BOOLEANS = {
    **dict.fromkeys(("on", "true", "yes", "1", "default"), True),
    **dict.fromkeys(("off", "false", "no", "0"), False),
}


class Setting(NamedTuple):
    """A statement that changes or shows ``crescando.reuse``. A SET that has no effect does neither."""

    reuse: bool | None = None
    shows_reuse: bool = False

    @classmethod
    def parse(cls, text: str) -> Setting | None:
        """Return the command, or None for RESET or SHOW of another setting."""
        parser = PostgresParser(text)
        verb = parser.accept("set local", "set session", "set", "reset", "show")
        if parser.accept("crescando . reuse"):
            setting = cls(shows_reuse=True) if verb == "show" else cls(_read_reuse(parser, verb))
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
        return (ColumnDef(REUSE, DataType.STRING),) if self.shows_reuse else ()

    def apply(self, dispatcher: Dispatcher) -> Answer | None:
        """Execute the statement. It changes no result, so it need not wait for earlier ones."""
        dispatcher.check_usable()
        if self.reuse is not None:
            dispatcher.reuse.is_on = self.reuse
        if not self.shows_reuse:
            return None
        value = string_column(DataType.STRING, ["on" if dispatcher.reuse.is_on else "off"], None)
        return Answer.of(Position(0), (REUSE,), [value])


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
