"""``ON_ERROR ignore`` loads PostgreSQL's value, skips a row that PostgreSQL rejects, or fails the COPY.

The reference is a plain COPY of each literal. The grammar is that of PostgreSQL 18, which the variable
``CRESCANDO_POSTGRES_BIN`` can select; an earlier version is compared only on the edge cases.
"""

import re
from contextlib import ExitStack

import psycopg
import pytest
from crescando_postgres.copy import rejections, splitting
from postgres_literals import TYPES, literals

from tests.scale import quick_cases, scaled

SKIPPED, FAILED = "skipped", "failed"

LENIENT = re.compile(r"date|time|interval|inet|cidr")
"""For these types, the store reads a few spellings that PostgreSQL rejects, such as ``1day2h``."""

WITHDRAWN = ("1e 2", "y2001m02d04", "1 day ago 1 hour", "day")
"""Only earlier versions of PostgreSQL read these."""


@pytest.fixture
def both(server, source):
    with ExitStack() as stack:
        ours = stack.enter_context(psycopg.connect(server.conninfo, autocommit=True))
        theirs = stack.enter_context(source.connect())
        for each in ours, theirs:
            each.execute("DROP TABLE IF EXISTS t; DROP TYPE IF EXISTS mood")
            each.execute("CREATE TYPE mood AS ENUM ('ok', 'sad'); SET TimeZone = 'Europe/Berlin'")
        yield ours, theirs


def outcomes(connection, kind, strings, options, on_error):
    """Copy each string alone. Return its output in the text format, `SKIPPED`, or else `on_error`."""
    connection.execute(f"DROP TABLE IF EXISTS t; CREATE TABLE t (id int, v {kind})")
    found = [SKIPPED] * len(strings)
    for n, string in enumerate(strings):
        try:
            with connection.cursor().copy(f"COPY t FROM STDIN {options}") as copy:
                copy.write_row([n, string])
        except psycopg.Error as error:
            assert not isinstance(error, psycopg.InternalError), string  # noqa: PT017
            found[n] = on_error
    with connection.cursor().copy("COPY t TO STDOUT") as copy:
        for n, value in copy.rows():
            found[int(n)] = [value]
    return found


def compared(both, kind, n_generated):
    is_newest = both[1].info.server_version >= 180_000
    strings = [x for x in literals(kind, 1, n_generated * is_newest) if is_newest or x not in WITHDRAWN]
    ours = outcomes(both[0], kind, strings, "(ON_ERROR ignore)", FAILED)
    return list(zip(strings, ours, outcomes(both[1], kind, strings, "", SKIPPED), strict=True))


def faults(rows, kind):
    return [
        (string, ours, theirs)
        for string, ours, theirs in rows
        if ours not in (theirs, FAILED) and not (theirs == SKIPPED and LENIENT.match(kind))
    ]


@quick_cases("numeric", "numeric(65,30)", "real", "timestamptz", "interval", "jsonb", "cidr", "date[[]]")
@pytest.mark.parametrize("kind", TYPES)
def test_no_row_is_skipped_that_postgresql_loads(both, monkeypatch, kind):
    monkeypatch.setattr(splitting, "ARROW_BYTES_MIN", 0)

    rows = compared(both, kind, scaled(20, 400))

    assert faults(rows, kind) == []
    # Failing is always safe, but most invalid values must be skipped.
    rejected = [ours for _, ours, theirs in rows if theirs == SKIPPED]
    assert rejected.count(SKIPPED) >= len(rejected) // 2


def test_the_comparison_detects_a_planted_bug(both, monkeypatch):
    monkeypatch.setattr(rejections, "is_invalid_input", lambda error: error.sqlstate.startswith("22"))

    assert ("1e1000", SKIPPED, ["1" + "0" * 1000]) in faults(compared(both, "numeric", 0), "numeric")
