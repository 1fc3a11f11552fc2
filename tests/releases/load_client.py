"""An application that runs on the previous release: ``load_client.py JOURNAL URL TLS ROWS [REGION...]``.

It creates its tables, and then repeats each kind of operation in a thread of its own until its standard
input closes. It connects once and retries nothing, so every error that the library raises is recorded.
"""

import itertools
import sys
import threading

import numpy as np
import pyarrow as pa
from load_journal import Journal, until_input_ends

import crescando

ACCOUNTS = 10
CHUNK_ROWS = 500_000
PAUSE_S = 0.05
DDL_PAUSE_S = 0.5


def create_tables(store, n_rows, regions):
    store.sql("CREATE TABLE items (id BIGINT PRIMARY KEY, n BIGINT, price DOUBLE PRECISION, name TEXT)")
    names = pa.array([f"item {i}" for i in range(1_000)])
    with store.begin_load("items", job="fill") as load, store.stage(load.ticket, 0, attempt=0) as part:
        for start in range(0, n_rows, CHUNK_ROWS):
            ids = np.arange(start, min(start + CHUNK_ROWS, n_rows))
            prices = np.random.default_rng(start).random(len(ids))
            part.write(pa.table({"id": ids, "n": 0 * ids, "price": prices, "name": names.take(ids % 1_000)}))
        load.commit([part.finish()])
    options = {"partition": crescando.plugin("regions", regions=regions)} if regions else {}
    store.create_table("orders", like={"id": ["eu/0"], "number": [0]}, primary_key="id", **options)
    store.sql("CREATE TABLE transfers (number BIGINT PRIMARY KEY)")
    store.sql("CREATE TABLE accounts (id BIGINT PRIMARY KEY, balance BIGINT)")
    store.sql("INSERT INTO accounts VALUES " + ", ".join(f"({i}, 0)" for i in range(ACCOUNTS)))


class Application:
    def __init__(self, store, journal, n_rows):
        self.store, self.journal, self.n_rows = store, journal, n_rows

    def increment(self, number):
        # The prime spreads the updates over the table.
        self.store.sql("UPDATE items SET n = n + 1 WHERE id = ?", (number * 1_000_003 % self.n_rows,))

    def insert(self, number):
        region = "eu" if number % 2 else "us"
        self.store.sql("INSERT INTO orders VALUES (?, ?)", (f"{region}/{number}", number))

    def transaction(self, number):
        """Move one unit from account 0 to another, and record the transfer."""

        def transfer(tx):
            for account, amount in ((0, -1), (1 + number % (ACCOUNTS - 1), 1)):
                [(balance,)] = tx.sql("SELECT balance FROM accounts WHERE id = ?", (account,))
                tx.sql("UPDATE accounts SET balance = ? WHERE id = ?", (balance + amount, account))
            tx.sql("INSERT INTO transfers VALUES (?)", (number,))

        self.store.run_transaction(transfer)

    def read(self, _):
        self.expect("SELECT count(*), sum(balance) FROM accounts", [(ACCOUNTS, 0)])

    def expect(self, query, expected):
        rows = self.store.sql(query).rows()
        assert rows == expected, f"{query} returned {rows}"

    def change_schema(self, number):
        """Take a table through its life. Each statement is an operation, and a failure ends the round."""
        table = f"scratch_{number}"
        steps = [
            (self.store.sql, f"CREATE TABLE {table} (id BIGINT PRIMARY KEY)"),
            (self.store.sql, f"INSERT INTO {table} VALUES ({number})"),
            (self.store.sql, f"ALTER TABLE {table} ADD COLUMN added BIGINT DEFAULT 7"),
            (self.expect, f"SELECT id, added FROM {table}", [(number, 7)]),
            (self.store.sql, f"DROP TABLE {table}"),
        ]
        for step in steps:
            if not self.journal.attempt("ddl", number, *step):
                break

    def repeat(self, kind, ended):
        for number in itertools.count():
            if kind == "ddl":
                self.change_schema(number)
            else:
                self.journal.attempt(kind, number, getattr(self, kind), number)
            if ended.wait(DDL_PAUSE_S if kind == "ddl" else PAUSE_S):
                return


def main(path, url, tls, n_rows, *regions):
    journal, ended = Journal(path), until_input_ends()
    with crescando.connect(url, tls=tls, timeout_s=600) as store:
        create_tables(store, int(n_rows), list(regions))
    with crescando.connect(url, tls=tls) as store:
        threads = []
        for kind in ("increment", "insert", "transaction", "read", "ddl"):
            # Separate sessions keep one kind's wait from delaying the others.
            application = Application(store.session(kind), journal, int(n_rows))
            threads.append(threading.Thread(target=application.repeat, args=(kind, ended)))
            threads[-1].start()
        for thread in threads:
            thread.join()


if __name__ == "__main__":
    main(*sys.argv[1:])
