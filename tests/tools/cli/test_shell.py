import os
import pty
import select
import subprocess
import sys
import time
from contextlib import contextmanager

import pytest
from prompt_toolkit.document import Document

import crescando
from crescando.tools.cli.interpreter import Interpreter
from crescando.tools.cli.shell import SqlCompleter


@pytest.mark.parametrize(
    ("entry", "expected"),
    [
        ("sel|", ["select"]),
        ("SEL|", ["SELECT"]),
        (".ta|", [".tables"]),
        (".schema |", ["flights", "planes"]),
        ("SELECT * FROM F|", ["flights"]),
        ("SELECT dep|", ['"dep time"', "depot"]),
        ("SELECT p.de| FROM planes p", ["depot"]),
        ("SELECT planes.| FROM flights, planes", ["id", "depot"]),
        ('SELECT "dep t|', ['"dep time"']),
        ("SELECT 'dep|", []),
    ],
)
def test_completion(entry, expected):
    schemas = {
        name: crescando.schema_from(name, {"id": [1], column: [1]}, primary_key="id")
        for name, column in (("flights", "dep time"), ("planes", "depot"))
    }
    document = Document(entry.replace("|", ""), entry.index("|"))
    assert [each.text for each in SqlCompleter(schemas).get_completions(document, None)] == expected


@pytest.mark.parametrize(
    ("entry", "expected"),
    [
        ("SELECT * FROM |", ['"Order Lines"', 'app."Notes"', '"user"']),
        ("SELECT * FROM app.|", ['"Notes"']),
        ("SELECT bo| FROM app.notes", ['"Body"', "boolean"]),
        ('SELECT "Order Lines".| FROM "Order Lines", "user"', ['"Qty"']),
    ],
)
def test_completion_quotes_what_would_fold_or_is_reserved(entry, expected):
    with crescando.open() as store:
        store.sql("CREATE SCHEMA app")
        for table in '"Order Lines" ("Qty" int)', 'app."Notes" ("Body" text)', '"user" (bonus int)':
            store.sql(f"CREATE TABLE {table}")
        completer = SqlCompleter(Interpreter(store).schemas())
    document = Document(entry.replace("|", ""), entry.index("|"))
    assert [each.text for each in completer.get_completions(document, None)] == expected


# Makes the pseudo-terminal the controlling terminal, so that Ctrl-C raises SIGINT.
START = """
import os, signal, sys
os.login_tty(0)
signal.signal(signal.SIGINT, signal.default_int_handler)
from crescando.tools.cli.main import main
sys.exit(main(["shell"]))
"""


PROMPT = "\x1b[?2004h"  # Bracketed paste is enabled once per prompt.


@contextmanager
def shell_in_terminal(history, setup=""):
    terminal, child = pty.openpty()
    unread = bytearray()
    variables = {"TERM": "xterm", "PROMPT_TOOLKIT_NO_CPR": "1", "CRESCANDO_KERNELS": "numpy"}
    shell = subprocess.Popen(
        [sys.executable, "-c", setup + START],
        stdin=child,
        stdout=child,
        stderr=child,
        env=os.environ | variables | {"CRESCANDO_HISTORY": str(history)},
    )

    def press(keys, *expected):
        os.write(terminal, keys.encode())
        deadline, repeat_s = time.monotonic() + 90, time.monotonic() + 15
        for each in map(str.encode, expected):
            while each not in unread:
                assert time.monotonic() < deadline, (each, unread)
                if select.select([terminal], [], [], 1)[0]:
                    unread.extend(os.read(terminal, 65536))
                # Python can miss a signal that arrives just before a blocking call.
                if keys == "\x03" and time.monotonic() > repeat_s:
                    repeat_s += 15
                    os.write(terminal, keys.encode())
            del unread[: unread.index(each) + len(each)]

    try:
        yield press
        assert shell.wait(60) == 0
    finally:
        shell.kill()
        shell.wait()
        os.close(terminal)
        os.close(child)


@pytest.mark.slow
def test_a_session_in_a_pseudo_terminal(tmp_path):
    history = tmp_path / "history"
    with shell_in_terminal(history) as press:
        press("", "in memory", PROMPT)
        press("CREATE TABLE numbers\r(n BIGINT);\r", "OK", "Time:", PROMPT)
        press("INSERT INTO num\t", "bers")
        press(f" VALUES {','.join(f'({n})' for n in range(100))};\r", "100 rows affected", PROMPT)
        press("SELECT nope FROM numbers;\r", "Error:", PROMPT)
        press("DROP TABLE numbers\x03", PROMPT)
        press("SELECT count(*) FROM numbers a, numbers b;\r", "10000", PROMPT)
        endless = (
            f"SELECT max({'+'.join(f'{x}.n' for x in 'abcdefg')}) FROM numbers {', numbers '.join('abcdefg')}"
        )
        press(f"SELECT 1; {endless}; DROP TABLE numbers;\r", "Time:")
        press("\x03", PROMPT)
        press("SELECT sum(n) FROM numbers;\r", "4950", PROMPT)
        press("BEGIN;\r", "OK", PROMPT, "crescando*>")
        press("COMMIT;\r", "OK", PROMPT, "crescando>")
        press("BEGIN;\r", "OK", PROMPT, "crescando*>")
        press("\x04", "The open transaction was rolled back.")
    assert "+CREATE TABLE numbers\n+(n BIGINT);" in history.read_text()
    assert history.stat().st_mode & 0o077 == 0


NEVER_READY = """
from crescando.engine import preparing
from crescando.engine.scan.branches.branch import Branch
preparing.LARGE_ROWS, step = 0, Branch.step
Branch.step = lambda self: step(self) and False
"""


@pytest.mark.slow
def test_a_large_statement_shows_its_progress_until_it_is_cancelled(tmp_path):
    with shell_in_terminal(tmp_path / "history", setup=NEVER_READY) as press:
        press("", PROMPT)
        press("CREATE TABLE t (id INT PRIMARY KEY, n INT);\r", "OK", PROMPT)
        press("INSERT INTO t VALUES (1, 4000), (2, 321);\r", "2 rows affected", PROMPT)
        for statement in "UPDATE t SET n = 0", "DELETE FROM t WHERE n > 0":
            press(f"{statement};\r", "preparing", "100%")
            press("\x03", "it had no effect", PROMPT)
        press("ALTER TABLE t ALTER n TYPE BIGINT USING 2 * n;\r", "preparing")
        press("\x03", PROMPT)
        press("SELECT sum(n) FROM t;\r", "4321", PROMPT)
        press("\x04")
