"""The interactive prompt: line editing, history and completion. Imported only when a shell starts."""

import os
import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from prompt_toolkit import PromptSession
from prompt_toolkit.completion import CompleteEvent, Completer, Completion
from prompt_toolkit.document import Document
from prompt_toolkit.filters import is_searching
from prompt_toolkit.history import FileHistory, History, InMemoryHistory
from prompt_toolkit.key_binding import KeyBindings, KeyPressEvent
from prompt_toolkit.output import create_output

from crescando import TableSchema, __version__
from crescando.catalog.names import DATABASE
from crescando.errors import CrescandoError
from crescando.query.ddl.rendering import entry_name, written_name
from crescando.tools.cli.interpreter import COMMANDS, Interpreter, report
from crescando.tools.cli.scripts import is_ready, split_commands

KEYWORDS = re.findall(
    r"\w+",
    """ADD ALL ALTER AND AS ASC AVG BETWEEN BIGINT BLOB BOOLEAN BY CASE CAST COALESCE COLUMN CONFLICT COUNT
    CREATE CROSS DATE DECIMAL DELETE DESC DISTINCT DO DOUBLE DROP ELSE END EXCEPT EXISTS EXPLAIN FALSE FIRST
    FROM FULL GROUP HAVING IF IN INNER INSERT INTEGER INTERSECT INTERVAL INTO IS JOIN KEY LAST LEFT LIKE LIMIT
    MAX MIN NOT NOTHING NULL NULLS OFFSET ON OR ORDER OUTER OVER PARTITION PRIMARY REAL RENAME RETURNING RIGHT
    SELECT SET SMALLINT SUM TABLE TEXT THEN TIMESTAMP TO TRUE UNION UPDATE USING VALUES VARCHAR WHEN WHERE
    WITH CASCADE CHECK CONSTRAINT DEFAULT FOREIGN INDEX REFERENCES TRUNCATE UNIQUE VIEW""",
)
_BEFORE_TABLE = {"from", "join", "into", "update", "table", ".schema"}
_ALIASES = {"help": ".help", "\\?": ".help", "quit": ".quit", "exit": ".quit", "\\q": ".quit"}
_TOKEN = re.compile(r"""'[^']*'?|"(?:[^"]|"")*"?|--.*|^\.\w*|\w+|\s+|.""")
_CATALOG_TIMEOUT_S = 2.0


class SqlCompleter(Completer):
    """Completes dot commands, keywords, tables and the columns of the tables that the input names."""

    def __init__(self, schemas: dict[str, TableSchema]) -> None:
        self.schemas = schemas

    def get_completions(self, document: Document, complete_event: CompleteEvent) -> Iterator[Completion]:
        tokens = ["", *_TOKEN.findall(document.text_before_cursor.lstrip())]
        if tokens[-1].startswith(("'", "--")):
            return
        is_command = len(tokens) == 2 and tokens[-1].startswith(".")
        word = tokens.pop() if is_command or re.match(r'["\w]', tokens[-1]) else ""
        *_, before, qualifier, previous = ["", "", *(x.lower() for x in tokens if not x.isspace())]
        if is_command:
            candidates = list(COMMANDS)
        elif previous in _BEFORE_TABLE:
            candidates = list(map(entry_name, self._tables))
        elif previous == ".":
            own = [x for x in self._tables if x.namespace.schema.lower() == _unquoted(qualifier)]
            candidates = [written_name(each.local_name) for each in own]
            candidates += () if before in _BEFORE_TABLE else self._columns(qualifier, document.text)
        else:
            candidates = [*self._columns("", document.text), *map(entry_name, self._tables)]
            candidates += map(str.lower, KEYWORDS) if word.islower() else KEYWORDS
        for candidate in dict.fromkeys(candidates):
            if candidate.lstrip('"').lower().startswith(word.lstrip('"').lower()) and candidate.isprintable():
                yield Completion(candidate, -len(word))

    @property
    def _tables(self) -> list[TableSchema]:
        """The tables and views that SQL can name; other databases need the server."""
        return [each for each in self.schemas.values() if each.namespace.database == DATABASE]

    def _columns(self, qualifier: str, statement: str) -> list[str]:
        def named_in(sql: str) -> list[TableSchema]:
            words = set(map(_unquoted, _TOKEN.findall(sql.lower())))
            return [each for each in self._tables if each.local_name.lower() in words]

        schemas = named_in(qualifier) or named_in(statement) or self._tables
        return [written_name(name) for schema in schemas for name in schema.column_names]


def _unquoted(token: str) -> str:
    return token[1:-1].replace('""', '"') if token.startswith('"') else token


class _ShellHistory(FileHistory):
    def store_string(self, string: str) -> None:
        with suppress(OSError, UnicodeError):  # A full disk must not block the statement.
            super().store_string(string)


def _history() -> History:
    state = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")
    if path := os.environ.get("CRESCANDO_HISTORY", os.path.join(state, "crescando", "history")):
        try:
            Path(path).parent.mkdir(parents=True, exist_ok=True)
            os.close(os.open(path, os.O_CREAT | os.O_RDWR, 0o600))  # Statements may contain secrets.
            return _ShellHistory(path)
        except OSError as error:
            report(f"History is not saved: {error}")
    return InMemoryHistory()


def _expand_alias(entry: str) -> str:
    return _ALIASES.get(entry.strip("; \n").lower(), entry)


def _enter(event: KeyPressEvent) -> None:
    if is_ready(_expand_alias(event.current_buffer.text)):
        event.current_buffer.validate_and_handle()
    else:
        event.current_buffer.newline(copy_margin=False)  # Indenting would alter a multi-line string.


def interact(interpreter: Interpreter, banner: str, files: Sequence[str] = ()) -> None:
    """Run the script files, then read and execute commands until the user quits."""
    report(f"crescando {__version__}. Enter .help for help.\n{banner}")
    interpreter.shows_progress = sys.stderr.isatty()
    keys, completer = KeyBindings(), SqlCompleter({})
    keys.add("enter", filter=~is_searching)(_enter)
    prompt = PromptSession[str](
        lambda: "crescando*> " if interpreter.session.in_transaction else "crescando> ",
        multiline=True,
        prompt_continuation=lambda width, *_: "...> ".rjust(width),
        history=_history(),
        completer=completer,
        complete_while_typing=False,
        key_bindings=keys,
        output=create_output(always_prefer_tty=True),
    )
    try:
        for path in files:
            if not interpreter.has_quit:
                interpreter.run_file(path)
    except CrescandoError as error:
        report(f"Error: {error}")
    while not interpreter.has_quit:
        try:
            with suppress(CrescandoError):  # Completion keeps the old names while the store is unreachable.
                completer.schemas = interpreter.schemas(_CATALOG_TIMEOUT_S)
            for _, command in split_commands(_expand_alias(prompt.prompt())):
                if not interpreter.has_quit:
                    interpreter.execute(command)
        except CrescandoError as error:
            report(f"Error: {error}")
        except KeyboardInterrupt:
            continue
        except EOFError:
            break
    if interpreter.roll_back():
        report("The open transaction was rolled back.")
    interpreter.end_script()
