"""Run a schedule of large writes on the importable release: ``python write_interpreter.py PROGRAM``.

Each transaction has a thread. A step queues a statement there, and ends when that has completed or seems to
wait for a lock. The output is one JSON list, with null for each transaction that has committed, and otherwise
its error. This file must not import the tests.
"""

import json
import os
import sys
from concurrent.futures import ThreadPoolExecutor, wait

import numpy as np

import crescando
from crescando.errors import CrescandoError

TIMEOUT_S = 120
BATCH_ROWS = 8_000
STEP_S = 2.0
SCHEMAS = {
    "keyed": "id BIGINT PRIMARY KEY, code BIGINT, parent BIGINT, n BIGINT",
    "unique": "id BIGINT PRIMARY KEY, code BIGINT UNIQUE, parent BIGINT, n BIGINT",
    "referencing": "id BIGINT PRIMARY KEY, code BIGINT, parent BIGINT REFERENCES parents (id), n BIGINT",
}

# Each write adds 1 to the sum of n for every row that it affects, except for a delete, which adds nothing.
_PROPOSE = "INSERT INTO item SELECT k, k, 0, 1 FROM numbers WHERE {numbers}"
STATEMENTS = {
    "update": "UPDATE item SET n = n + 1 WHERE {items}",
    "join": "UPDATE item SET n = n + 1 FROM numbers WHERE id = k AND {numbers}",
    "in": "UPDATE item SET n = n + 1 WHERE id IN (SELECT k FROM numbers WHERE {numbers})",
    "recode": "UPDATE item SET n = n + 1, code = -1 - code WHERE {items}",
    "upsert": f"{_PROPOSE} ON CONFLICT (id) DO UPDATE SET n = item.n + 1",
    "insert": _PROPOSE,
    "delete": "DELETE FROM item WHERE n = 0 AND {items}",
    "read": "SELECT sum(n) FROM item WHERE {items}",
    "lock": "SELECT id FROM item WHERE {items} FOR UPDATE",
}
PYTHON_FORMS = ["insert rows", "update by predicate"]


def rows(ids, n):
    return {"id": ids, "code": ids, "parent": ids * 0, "n": ids * 0 + n}


class Worker:
    """One transaction, or with `options` None a series of statements outside of any."""

    def __init__(self, session, options):
        self.session, self.options = session, options
        self.thread, self.target = ThreadPoolExecutor(1), None
        self.error, self.n_added = None, 0

    def step(self, form, *keys):
        if self.error is not None:
            return
        try:
            if self.target is None:
                self.target = self.session if self.options is None else self.session.begin(**self.options)
            self.n_added += self.execute(form, *keys)
        except CrescandoError as error:
            self.error = f"{form}: {type(error).__name__}: {error}"
            if self.options is not None:
                self.target.rollback()
                self.n_added = 0

    def execute(self, form, first=0, last=0, stride=1):
        if form == "commit":
            if self.options is not None:
                self.target.commit()
            return 0
        if form == "insert rows":
            return (
                self.target.table("item")
                .insert(rows(np.arange(first, last + 1, stride), 1))
                .result()
                .affected
            )
        condition = f"{{0}} BETWEEN {first} AND {last}"
        if stride > 1:
            condition += f" AND {{0}} % {stride} = {first % stride}"
        items, numbers = condition.format("id"), condition.format("k")
        if form == "update by predicate":
            return self.target.table("item").update(items, {"n": crescando.col("n") + 1}).result().affected
        result = self.target.sql(STATEMENTS[form].format(items=items, numbers=numbers))
        return 0 if form in ("read", "lock", "delete") else result.affected


def prepare(program):
    store = crescando.open(
        storages=program["n_partitions"], replication=1, atomic_statements=True, timeout_s=TIMEOUT_S
    )
    store.sql("CREATE TABLE parents (id BIGINT PRIMARY KEY)")
    store.sql("INSERT INTO parents VALUES (0)")
    store.sql(f"CREATE TABLE item ({SCHEMAS[program['schema']]})")
    store.sql("CREATE TABLE numbers (k BIGINT PRIMARY KEY)")
    for start in range(0, program["n_rows"], BATCH_ROWS):
        ids = np.arange(start, min(start + BATCH_ROWS, program["n_rows"]))
        store.table("item").insert(rows(ids, 0)).result()
        store.table("numbers").insert({"k": np.concatenate([ids, ids + program["n_rows"]])}).result()
    return store


def run(program):
    store = prepare(program)
    workers = []
    for number, options in enumerate(program["transactions"]):
        session = store.session(f"worker{number}") if program["has_own_clients"] else store
        if hasattr(session.locking, "idle_s"):  # Release 0.8.0 ends a transaction that is idle.
            session.locking.idle_s = TIMEOUT_S
        workers.append(Worker(session, options))
    steps = []
    for number, *statement in program["steps"]:
        steps.append(workers[number].thread.submit(workers[number].step, *statement))
        wait(steps[-1:], STEP_S)
    for each in steps:
        each.result()
    [(total,)] = store.sql("SELECT coalesce(sum(n), 0) FROM item").rows()
    expected = sum(each.n_added for each in workers)
    assert total == expected, f"the sum is {total} instead of {expected}"
    return [each.error for each in workers]


if __name__ == "__main__":
    print(json.dumps(run(json.loads(sys.argv[1]))), flush=True)
    os._exit(0)
