import os
import pty
import select
import subprocess
import sys
import time

import pytest
from prompt_toolkit.document import Document

import crescando
from crescando.cli.shell import SqlCompleter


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


# Makes the pseudo-terminal the controlling terminal, so that Ctrl-C raises SIGINT.
START = """
import os, signal, sys
os.login_tty(0)
signal.signal(signal.SIGINT, signal.default_int_handler)
from crescando.cli.main import main
sys.exit(main(["shell"]))
"""


@pytest.mark.slow
def test_a_session_in_a_pseudo_terminal(tmp_path):
    terminal, child = pty.openpty()
    history, unread = tmp_path / "history", bytearray()
    variables = {"TERM": "xterm", "PROMPT_TOOLKIT_NO_CPR": "1", "CRESCANDO_KERNELS": "numpy"}
    shell = subprocess.Popen(
        [sys.executable, "-c", START],
        stdin=child,
        stdout=child,
        stderr=child,
        env=os.environ | variables | {"CRESCANDO_HISTORY": str(history)},
    )

    def press(keys, *expected):
        os.write(terminal, keys.encode())
        deadline = time.monotonic() + 90
        for each in map(str.encode, expected):
            while each not in unread:
                assert time.monotonic() < deadline, (each, unread)
                if select.select([terminal], [], [], 15)[0]:
                    unread.extend(os.read(terminal, 65536))
                elif keys == "\x03":  # Python can miss a signal that arrives just before a blocking call.
                    os.write(terminal, keys.encode())
            del unread[: unread.index(each) + len(each)]

    prompt = "\x1b[?2004h"  # Bracketed paste is enabled once per prompt.
    try:
        press("", "in memory", prompt)
        press("CREATE TABLE numbers\r(n BIGINT);\r", "OK", "Time:", prompt)
        press("INSERT INTO num\t", "bers")
        press(f" VALUES {','.join(f'({n})' for n in range(100))};\r", "100 rows affected", prompt)
        press("SELECT nope FROM numbers;\r", "Error:", prompt)
        press("DROP TABLE numbers\x03", prompt)
        press("SELECT count(*) FROM numbers a, numbers b;\r", "10000", prompt)
        endless = (
            f"SELECT max({'+'.join(f'{x}.n' for x in 'abcdefg')}) FROM numbers {', numbers '.join('abcdefg')}"
        )
        press(f"SELECT 1; {endless}; DROP TABLE numbers;\r", "Time:")
        press("\x03", prompt)
        press("SELECT sum(n) FROM numbers;\r", "4950", prompt)
        press("BEGIN;\r", "OK", prompt, "crescando*>")
        press("COMMIT;\r", "OK", prompt, "crescando>")
        press("BEGIN;\r", "OK", prompt, "crescando*>")
        press("\x04", "The open transaction was rolled back.")
        assert shell.wait(60) == 0
    finally:
        shell.kill()
        shell.wait()
        os.close(terminal)
        os.close(child)
    assert "+CREATE TABLE numbers\n+(n BIGINT);" in history.read_text()
    assert history.stat().st_mode & 0o077 == 0
