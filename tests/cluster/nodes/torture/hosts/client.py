"""An application on its own host. It keeps its sessions through every fault, and logs each operation.

``python -m tests.cluster.nodes.torture.hosts.client ACTION URL NAME SEED``; ``work`` ends with its input.
All hosts share one monotonic clock.
"""

import json
import os
import pickle
import random
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count
from pathlib import Path

import numpy as np

import crescando
from crescando import col
from crescando.errors import CrescandoError, OperationError
from tests.cluster.nodes.torture import bank, bulk
from tests.cluster.nodes.torture.hosts.registers import INITIAL
from tests.cluster.nodes.torture.hosts.verdict import FinalState
from tests.cluster.nodes.torture.judging import Replica, Stored

HISTORY, FINAL = "history.jsonl", "final.pickle"
KEYS = 16
SESSIONS = 3
BALLAST_ROWS = 100_000
PAUSE_S = 0.25
"""The mean pause of a session between operations."""

WEIGHTS = {"read": 45, "write": 30, "swap": 10, "transfer": 8, "audit": 3, "load": 2, "create": 1, "drop": 1}


def create_tables(store):
    rows = {"id": list(range(KEYS)), "value": [INITIAL] * KEYS}
    store.create_table("registers", like=rows, primary_key="id").insert(rows).result()
    store.create_table(bulk.SCHEMA.name, like={"k": [0], "n": [0]}, primary_key="k")
    bank.open_bank(store, "hash")
    ballast = {
        "id": np.arange(BALLAST_ROWS),
        "value": np.random.default_rng(0).integers(1 << 40, size=BALLAST_ROWS),
    }
    store.create_table("ballast", like=ballast, primary_key="id").insert(ballast).result()


class Worker:
    """One session. Each kind of operation is a method that adds its observations to an event."""

    def __init__(self, session, rng, numbers):
        self._session, self._rng, self._numbers = session, rng, numbers
        self._created = []

    def step(self):
        """Run one operation, and return its event."""
        (kind,) = self._rng.choices(list(WEIGHTS), list(WEIGHTS.values()))
        if kind == "drop" and not self._created:
            kind = "create"
        event = {"kind": kind, "number": next(self._numbers), "start_s": time.monotonic()}
        try:
            getattr(self, kind)(event)
            event.setdefault("applied", "yes")
        except CrescandoError as error:
            event.setdefault("applied", getattr(error, "applied", "unknown"))
            event.update(error=repr(error), is_outage=isinstance(error, OperationError))
        return event | {"end_s": time.monotonic()}

    def read(self, event):
        event["key"] = self._rng.randrange(KEYS)
        self._select(self._session, event)

    def write(self, event):
        event["key"] = self._rng.randrange(KEYS)
        assert self._update(self._session, event).result().affected == 1, event

    def swap(self, event):
        def body(transaction):
            self._select(transaction, event)
            self._update(transaction, event)

        event["key"] = self._rng.randrange(KEYS)
        self._session.run_transaction(body)

    def _select(self, scope, event):
        ((_, event["read"]),) = scope.table("registers").select(where=col("id") == event["key"]).rows()

    def _update(self, scope, event):
        event["written"] = event["number"]
        return scope.table("registers").update(col("id") == event["key"], {"value": event["number"]})

    def transfer(self, event):
        receipt = (event["number"], *self._rng.sample(range(bank.ACCOUNTS), 2), self._rng.randint(1, 30))
        if not self._session.run_transaction(partial(bank.transfer, receipt)):
            event["applied"] = "no"

    def audit(self, event):
        event["rows"] = self._session.run_transaction(bank.audit)

    def load(self, event):
        keys, numbers = zip(*bulk.rows_of(event["number"]), strict=True)
        event["applied"] = "no"
        with self._session.begin_load(bulk.SCHEMA.name, job=str(event["number"])) as load:
            with self._session.stage(load.ticket, 0, attempt=0) as part:
                part.write({"k": list(keys), "n": list(numbers)})
                receipt = part.finish()
            del event["applied"]  # From here on, an error reports the effect.
            load.commit([receipt])

    def create(self, event):
        event["table"] = f"t{event['number']}"
        self._session.create_table(event["table"], like={"id": [0]}, primary_key="id")
        self._created.append(event["table"])

    def drop(self, event):
        event["table"] = self._created.pop(0)
        self._session.drop_table(event["table"])


def final_state(store):
    """Read every replica of every table that the workers write."""
    cluster, stored = store.cluster, {}
    for name in ("registers", bulk.SCHEMA.name, bank.BANK, bank.RECEIPTS):
        store.table(name).count()
        replicas = [
            Replica(*each, cluster.read_replica(*each, name).rows()) for each in cluster.replicas(name)
        ]
        stored[name] = Stored(store.table(name).schema, replicas)
    return FinalState(set(store.tables()), stored)


def work(store, name, seed):
    stopped, numbers = threading.Event(), count(int(name.removeprefix("app")) * 10**9)

    def run_session(label):
        rng = random.Random(f"{seed}/{label}")
        with store.session(label) as session, Path(HISTORY).open("ab", buffering=0) as history:
            worker = Worker(session, rng, numbers)
            while not stopped.wait(rng.expovariate(1 / PAUSE_S)):
                history.write(json.dumps(worker.step() | {"session": label}).encode() + b"\n")

    with ThreadPoolExecutor(SESSIONS) as pool:
        sessions = pool.map(run_session, [f"{name}/{i}" for i in range(SESSIONS)])
        sys.stdin.read()
        stopped.set()
        list(sessions)


def saturate(store, duration_s):
    """Keep 512 writes and scans in flight."""
    end_s = time.monotonic() + duration_s
    statements = (
        "UPDATE ballast SET value = value + 1 WHERE id = ?",
        "SELECT count(*), max(id) FROM ballast WHERE value % 100003 = ?",
        "SELECT id % 97, sum(value) FROM ballast WHERE id <> ? GROUP BY 1",
    )

    def run_session(number):
        rng, n_done = random.Random(number), 0
        with store.session(f"load{number}") as session:
            while time.monotonic() < end_s:
                chosen = rng.choices(statements, (2, 1, 1), k=64)
                for handle in [session.sql_nowait(x, (rng.randrange(BALLAST_ROWS),)) for x in chosen]:
                    handle.result()
                n_done += len(chosen)
        return n_done

    with ThreadPoolExecutor(8) as pool:
        n_done = sum(pool.map(run_session, range(8)))
    print(f"{n_done:,} statements at a load average of {os.getloadavg()[0]:.1f}")


def await_move(store):
    while not store.cluster.config().changes:
        time.sleep(0.05)
    print("a repair is in progress")


def main():
    action, url, name, seed = sys.argv[1:]
    with crescando.connect(url, tls=f"client-{name}.pem", connect_s=60) as store:
        if action == "create":
            create_tables(store)
        elif action == "work":
            work(store, name, seed)
        elif action == "saturate":
            saturate(store, float(seed))
        elif action == "await_move":
            await_move(store)
        else:
            Path(FINAL).write_bytes(pickle.dumps(final_state(store)))


if __name__ == "__main__":
    main()
