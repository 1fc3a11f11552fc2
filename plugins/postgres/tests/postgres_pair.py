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


def served(pair, script):
    with psycopg.connect(pair.server.url, autocommit=True) as connection:
        connection.execute(script)


def warnings_of(pair, query):
    found = []
    with psycopg.connect(pair.server.url, autocommit=True) as connection:
        connection.add_notice_handler(lambda notice: found.append(notice.message_primary))
        connection.execute(query)
    return found
