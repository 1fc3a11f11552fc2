"""Time the operations on one server, and print their medians as JSON. It runs on the client's host."""

import json
import socket
import sys
import time
from collections.abc import Callable
from functools import partial
from statistics import median
from typing import Any

import psycopg

REPEATS = 9
ACCOUNTS = 1_000
BATCH = 20

Connection = psycopg.Connection[Any]

TABLES = (
    "DROP TABLE IF EXISTS orders, accounts",
    "CREATE TABLE accounts (id INT PRIMARY KEY, balance INT)",
    f"INSERT INTO accounts SELECT generate_series(0, {ACCOUNTS - 1}), 0",
    "CREATE TABLE orders (id SERIAL PRIMARY KEY, code TEXT UNIQUE, account INT REFERENCES accounts)",
)
DEPOSIT = "UPDATE accounts SET balance = balance + 1 WHERE id = %s"


def read(connection: Connection, number: int) -> None:
    """Read a row by its key."""
    connection.execute("SELECT balance FROM accounts WHERE id = %s", [number]).fetchall()


def update(connection: Connection, number: int) -> None:
    """Update a row by its key."""
    connection.execute(DEPOSIT, [number])


def insert(connection: Connection, number: int) -> None:
    """Insert a row with an identity, a unique key and a foreign key."""
    connection.execute("INSERT INTO orders (code, account) VALUES (%s, %s)", [str(number), number])


def lock(connection: Connection, number: int) -> None:
    """Lock a row and update it, in a transaction of four statements."""
    with connection.transaction():
        [(balance,)] = connection.execute("SELECT balance FROM accounts WHERE id = %s FOR UPDATE", [number])
        connection.execute("UPDATE accounts SET balance = %s WHERE id = %s", [balance + 1, number])


def batch(connection: Connection, number: int) -> None:
    """Send a pipeline of updates by key."""
    connection.cursor().executemany(DEPOSIT, [(BATCH * number + each,) for each in range(BATCH)])


def add_column(connection: Connection, number: int) -> None:
    """Add a nullable column."""
    connection.execute(f"ALTER TABLE orders ADD COLUMN note_{number} TEXT")


def median_ms(operation: Callable[[int], object]) -> float:
    """Return the median time of an operation. Its first call plans the statements, and does not count."""
    times_ms = []
    for number in range(REPEATS + 1):
        began_s = time.perf_counter()
        operation(number)
        times_ms.append(1e3 * (time.perf_counter() - began_s))
    return median(times_ms[1:])


def measure(conninfo: str) -> dict[str, float]:
    """Return the milliseconds of each operation, and of a bare round trip to the server's host."""
    with psycopg.connect(conninfo, autocommit=True, prepare_threshold=None) as connection:
        for statement in TABLES:
            connection.execute(statement)
        address = connection.info.hostaddr, connection.info.port
        found = {"round_trip": median_ms(lambda _: socket.create_connection(address).close())}
        for operation in read, update, insert, lock, batch, add_column:
            found[operation.__name__] = median_ms(partial(operation, connection))
        stored = connection.execute("SELECT sum(balance), (SELECT count(*) FROM orders) FROM accounts")
        expected = (REPEATS + 1) * (BATCH + 2), REPEATS + 1
        if (totals := stored.fetchone()) != expected:
            raise AssertionError(f"the balances and the orders amount to {totals}, not {expected}")
    return found


if __name__ == "__main__":
    print(json.dumps(measure(sys.argv[1])))
