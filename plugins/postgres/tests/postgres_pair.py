"""A source database, and a server whose store follows it."""

import psycopg
import pytest
from crescando_postgres.follow import Follower, FollowError

WAIT_S = 90
TABLES = """
    CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 10), (2, 20);
    CREATE TABLE u (id int PRIMARY KEY, v int); INSERT INTO u VALUES (1, 1);
"""
PARTED = """
    CREATE TABLE sales (id int PRIMARY KEY, v int) PARTITION BY RANGE (id);
    CREATE TABLE low PARTITION OF sales FOR VALUES FROM (0) TO (10);
    CREATE TABLE high PARTITION OF sales FOR VALUES FROM (10) TO (20);
    INSERT INTO sales VALUES (1, 1), (11, 2)
"""
UNMERGED = PARTED.replace(" PRIMARY KEY", "") + "; ALTER TABLE low ADD PRIMARY KEY (id)"
"""The key of one partition keeps the others from sharing its table."""


def rows(url, query):
    """Return the column names and the rows in the text format."""
    with psycopg.connect(url, autocommit=True, options="-c TimeZone=UTC") as connection:
        result = connection.execute(query).pgresult
    columns = range(result.nfields)
    found = [[result.get_value(row, column) for column in columns] for row in range(result.ntuples)]
    return [result.fname(column) for column in columns], sorted(found, key=repr)


class Pair:
    def __init__(self, source, server):
        self.source, self.server, self.store, self.follower = source, server, server.store, None

    def start(self, script="", published="ALL TABLES", **options):
        if script:
            self.source.execute(f"{script}; CREATE PUBLICATION p FOR {published}")
        self.stop()
        self.follower = Follower(self.store, self.source.url, "p", **options)

    def stop(self):
        if self.follower:
            self.follower.close()

    def check(self, *tables, **queries):
        self.follower.wait(WAIT_S)
        for table, query in ({each: f"SELECT * FROM {each}" for each in tables} | queries).items():
            assert rows(self.server.url, f"SELECT * FROM {table}") == rows(self.source.url, query)
        assert (self.follower.status.state, self.follower.status.problem) == ("following", None)

    def change(self, script, *tables, **queries):
        """Return the number of rows that had to be copied."""
        before = self.follower.status.copied_rows
        self.source.execute(script)
        self.check(*tables, **queries)
        return self.follower.status.copied_rows - before

    def blocked(self, message):
        with pytest.raises(FollowError, match=message):
            self.follower.wait(WAIT_S)

    def local(self, query):
        return self.store.sql(query).rows()


class Sessions:
    """A new session on each side."""

    def __init__(self, pair, **options):
        options |= {"password": "secret"} if "user" in options else {}
        self.theirs = psycopg.connect(pair.source.url, autocommit=True, **options)
        self.ours = psycopg.connect(pair.server.url, autocommit=True, dbname=pair.source.name, **options)
        messages = self.messages = []
        self.ours.add_notice_handler(lambda notice: messages.append(notice.message_primary))

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        self.theirs.close()
        self.ours.close()

    def run(self, statement):
        self.theirs.execute(statement)
        self.ours.execute(statement)

    def _outcome(self, connection, query):
        self.messages.clear()
        try:
            result = connection.execute(query).pgresult
        except psycopg.Error as error:
            self.messages.append(str(error))
            return error.sqlstate
        return [[result.get_value(row, x) for x in range(result.nfields)] for row in range(result.ntuples)]

    def agree(self, *queries):
        """Require the same rows, without a warning."""
        wrong = []
        for query in queries:
            expected, given = self._outcome(self.theirs, query), self._outcome(self.ours, query)
            if given != expected or self.messages:
                wrong.append(f"{query}: {given} instead of {expected}; {self.messages}")
        assert not wrong, "\n".join(wrong)

    def both_fail(self, *queries, sqlstate=None):
        for query in queries:
            outcomes = [self._outcome(each, query) for each in (self.theirs, self.ours)]
            assert all(isinstance(each, str) for each in outcomes), (query, outcomes)
            assert sqlstate is None or outcomes == [sqlstate] * 2, (query, outcomes)

    def deny(self, *queries):
        """Require 42501 of the copy for queries that the source answers."""
        for query in queries:
            outcomes = [self._outcome(each, query) for each in (self.theirs, self.ours)]
            assert isinstance(outcomes[0], list), (query, outcomes)
            assert outcomes[1] == "42501", (query, outcomes)

    def name(self, cause, *queries):
        """Require that the copy fails, naming the cause, for queries that the source answers."""
        silent = []
        for query in queries:
            assert isinstance(self._outcome(self.theirs, query), list), self.messages
            if not isinstance(self._outcome(self.ours, query), str) or not any(
                cause in each for each in self.messages
            ):
                silent.append(f"{query}: {self.messages}")
        assert not silent, "\n".join(silent)


def served(pair, script):
    with psycopg.connect(pair.server.url, autocommit=True) as connection:
        connection.execute(script)


def refusal_of(pair, query):
    """Return the message of an error that has a hint, or an empty string if the query succeeds."""
    try:
        assert warnings_of(pair, query) == []
    except (psycopg.NotSupportedError, psycopg.errors.ObjectNotInPrerequisiteState) as error:
        return error.diag.message_primary if error.diag.message_hint else "no hint"
    return ""


def warnings_of(pair, query):
    found = []
    with psycopg.connect(pair.server.url, autocommit=True) as connection:
        connection.add_notice_handler(lambda notice: found.append(notice.message_primary))
        connection.execute(query)
    return found
