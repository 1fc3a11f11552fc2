"""Runs SQLite's public-domain sqllogictest corpus through ``store.sql``.

``python -m tests.sql.sqllogic [FILE ...]`` prints counts per file. The default is every ``*.test.gz`` in the
directory ``CRESCANDO_SQLLOGIC``. Every returned result is compared. Only an error can be a difference
from SQLite, and only if `DIFFERENCES` lists it; any other error counts as wrong.
"""

import argparse
import os
import random
import re
import sys
from collections import Counter, deque
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path

import crescando
from crescando.errors import CrescandoError, ReadFailedError, StatementError
from tests.sql.scripts import split_statements
from tests.sql.sqllogic_format import Query, is_right, read_file

DIFFERENCES = {
    "Division by zero": (r"/", r"division by zero"),
    "Ungrouped columns": (r"GROUP BY", r"must appear in (the )?GROUP BY"),
    "Mixed types": (
        r"'|(sum|avg|total)\((DISTINCT )?y\)",
        r"invalid input syntax for type integer|\bbit\b|\(text\) does not exist",
    ),
    "SQLite syntax": (r" IN t\d|SET x=3, x=", r"syntax error at or near \"t\d|assigned twice"),
}
"""Patterns for the statement and its error, under the names used in docs/reference/queries.md."""

ACCEPTED = "SELECT group_concat(DISTINCT x,':') FROM t1"
"""SQLite rejects DISTINCT with a separator; we accept it, as PostgreSQL does."""

WIDE_SHIFT = "1<<63"
"""SQLite's integers have 64 bits. A write that needs them is skipped like a refused one."""

AFTER_REFUSAL = "After a refused write"
PIPELINED = 32
TIMEOUT_S = 300


@dataclass
class Tally:
    queries: int = 0
    right: int = 0
    statements: int = 0
    not_run: Counter = field(default_factory=Counter)
    wrong: list = field(default_factory=list)

    def __add__(self, other):
        return Tally(*(a + b for a, b in zip(vars(self).values(), vars(other).values(), strict=True)))

    def __str__(self):
        reasons = "".join(f"\n{n:9} not run: {reason}" for reason, n in self.not_run.most_common())
        return (
            f"{self.queries} queries, {self.right} right, {self.not_run.total()} not run, "
            f"{len(self.wrong)} wrong; {self.statements} other statements{reasons}"
        )


def corpus():
    folder = os.environ.get("CRESCANDO_SQLLOGIC")
    return sorted(Path(folder).glob("*.test.gz")) if folder else []


def sampled(records, n, seed):
    """Return `n` random queries of one generation of tables, with its statements."""
    records, rng = list(records), random.Random(seed)
    # Files that drop their tables start again with the same CREATE TABLE.
    starts = [at for at, each in enumerate(records) if each.sql == records[0].sql]
    start, stop = rng.choice(list(pairwise([*starts, len(records)])))
    chosen = [each for each in records[start:stop] if not each.sql.startswith("DROP TABLE")]
    lines = [each.line for each in chosen if isinstance(each, Query)]
    return only_lines(chosen, set(rng.sample(lines, min(n, len(lines)))))


def only_lines(records, lines):
    last = max(lines, default=0)
    return [r for r in records if r.line in lines or (not isinstance(r, Query) and r.line < last)]


def run(records):
    with crescando.open(timeout_s=TIMEOUT_S) as store:
        runner = _Runner(store)
        for record in records:
            (runner.query if isinstance(record, Query) else runner.statement)(record)
        runner.collect(0)
    return runner.tally


class _Runner:
    def __init__(self, store):
        self.tally = Tally()
        self._store = store
        self._pending = deque()
        self._diverged = set()

    def query(self, query):
        self.tally.queries += 1
        if self._diverged.intersection(query.sql.split()):
            self.tally.not_run[AFTER_REFUSAL] += 1
            return
        try:
            self._pending.append((query, self._store.sql_nowait(query.sql)))
        except CrescandoError as error:
            self._failed(query, error)
        self.collect(PIPELINED)

    def collect(self, left):
        while len(self._pending) > left:
            query, handle = self._pending.popleft()
            try:
                rows = handle.result().rows()
            except CrescandoError as error:
                self._failed(query, error)
                continue
            if is_right(query, rows):
                self.tally.right += 1
            else:
                self._wrong(query, f"{rows[:9]}, not {query.expected[:9]}")

    def statement(self, statement):
        sql = re.sub(r"VARCHAR\(\d+\)", "TEXT", statement.sql)  # SQLite ignores the length.
        self.collect(0)
        self.tally.statements += 1
        written = re.findall(r"(?:INTO|UPDATE|DELETE FROM) (\w+)", sql)
        if WIDE_SHIFT in sql:
            self._diverged.update(written)
            return
        try:
            for each in split_statements(sql):
                self._store.sql(each)
        except CrescandoError as error:
            if not statement.is_error:
                self._failed(statement, error)
                self._diverged.update(written)
        else:
            if statement.is_error and sql != ACCEPTED:
                self._wrong(statement, "accepted, but expected to fail")

    def _failed(self, record, error):
        message = f"{type(error).__name__}: {error}"
        known = DIFFERENCES.items() if isinstance(error, (StatementError, ReadFailedError)) else ()
        names = [
            name for name, (sql, cause) in known if re.search(sql, record.sql) and re.search(cause, message)
        ]
        if not names:
            self._wrong(record, message)
        elif isinstance(record, Query):
            self.tally.not_run[names[0]] += 1

    def _wrong(self, record, problem):
        self.tally.wrong.append(f"line {record.line}: {record.sql}: {problem}")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("files", nargs="*", type=Path, default=corpus(), help="gzipped test files")
    parser.add_argument("--sample", type=int, help="run only this many random queries per file")
    parser.add_argument("--seed", type=int, default=0, help="the seed of the sample")
    parser.add_argument("--lines", type=int, nargs="+", help="run only the queries at these lines")
    options = parser.parse_args()
    if not options.files:
        parser.error("name files, or set CRESCANDO_SQLLOGIC to their directory")
    total = Tally()
    for path in options.files:
        records = read_file(path)
        if options.lines:
            records = only_lines(records, set(options.lines))
        tally = run(sampled(records, options.sample, options.seed) if options.sample else records)
        print(f"{path.name}: {tally}", *tally.wrong, sep="\n", flush=True)
        total += tally
    print(f"total: {total}")
    return bool(total.wrong) or total.right < 0.95 * total.queries


if __name__ == "__main__":
    sys.exit(main())
