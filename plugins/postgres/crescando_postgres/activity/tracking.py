"""The current statement and the counters of one session, and the log of slow statements."""

import asyncio
import logging
import re
from collections import Counter
from time import time

from crescando.common.logs import get_logger
from crescando_postgres.auth import without_password

LOGGED_LENGTH_MAX = 8192

MONITORING = re.compile(
    r"pg_(stat_activity|stat_database|stat_statements|locks|blocking_pids|cancel_backend|terminate_backend)"
    r"|crescando_(followers|omissions)",
    re.IGNORECASE,
)
"""Finds the queries that must not queue behind others. A false match affects only scheduling."""

_log = get_logger("crescando_postgres.statements")
_log.setLevel(logging.INFO)  # log_min_duration_statement is the switch.


class Activity:
    """Every statement updates this, so whatever can be derived later is left to the readers.

    Attributes
    ----------
    step : str
        "statement" while one runs, or "parse", "bind" or "commit" in the extended protocol; otherwise empty.
    transaction_s : float
        When the current transaction began, or 0.
    counts : Counter
        Written rows by kind of statement, and infrequent events.
    label : str
        Identifies the session in the log.
    """

    def __init__(self) -> None:
        self.query = self.step = self.label = ""
        self.connected_s = self.ended_s = time()
        self.began_s = self.transaction_s = self.active_s = 0.0
        self.n_statements = self.n_commits = 0
        self.counts = Counter[str]()
        self.is_sleeping = False

    def begin(self, query: str, step: str = "statement") -> None:
        """Begin a step."""
        self.query, self.step, self.began_s = query, step, time()
        if not self.transaction_s:
            self.transaction_s = self.began_s

    def end(self, slow_s: float) -> None:
        """End the current step, if any, and log it if it has taken at least `slow_s`."""
        if not (step := self.step):
            return
        self.step, self.ended_s = "", time()
        self.active_s += (elapsed_s := self.ended_s - self.began_s)
        self.n_statements += step == "statement"
        if len(self.query) > LOGGED_LENGTH_MAX:  # An idle session must not keep a large message.
            self.query = f"{self.query[:LOGGED_LENGTH_MAX]}..."
        if elapsed_s >= slow_s:
            self.counts["slow"] += 1
            line = f"{self.label} duration: {1000 * elapsed_s:.3f} ms  {step}: {without_password(self.query)}"
            _log.info("%s", _escaped(line))

    async def sleep(self, seconds: float) -> None:
        """Wait for ``pg_sleep``."""
        self.is_sleeping = True
        try:
            await asyncio.sleep(seconds)
        finally:
            self.is_sleeping = False

    def totals(self) -> dict[str, float]:
        """Return all counters. Any thread may call this."""
        times = {"active_s": self.active_s, "session_s": time() - self.connected_s}
        return {
            **self.counts,
            **times,
            "statement": self.n_statements,
            "commit": self.n_commits,
            "session": 1,
        }


def _escaped(line: str) -> str:
    """Escape line breaks and control characters, so that a client cannot forge an entry."""
    if line.isprintable() and "\\" not in line:
        return line
    return "".join(x if x.isprintable() and x != "\\" else x.encode("unicode_escape").decode() for x in line)
