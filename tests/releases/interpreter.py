"""Run one generated program on whichever release is importable: ``python interpreter.py PROGRAM FOLDER``.

It prints a line for each step that succeeds, and the error of the first that fails. Every reader checks its
own rows against the values that the table had when its query began. This file must not import the tests.
"""

import json
import os
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import numpy as np

import crescando
from crescando import dbapi
from crescando.certificates import Authority
from crescando.errors import MemoryFullError
from crescando.spec import ClusterSpec, StorageLimits

BATCH_ROWS = 8_000
TIMEOUT_S = 120
HOLDER = """
import crescando, sys
store = crescando.open(sys.argv[1], shared=sys.argv[2] == "shared", timeout_s=120)
print("ready" if sys.argv[2] == "shared" else store.serve(tls=sys.argv[3]), flush=True)
input()
store.close()
"""

# Each query returns an id first. The functions compute its other columns from the id and the stored note.
QUERIES = {
    "all": ("SELECT id, n, note FROM events", lambda key, note: (key % 7, note)),
    "numbers": ("SELECT id, n FROM events", lambda key, note: (key % 7,)),
    "filter": ("SELECT id, note FROM events WHERE id % 4 <> 1", lambda key, note: (note,)),
    "computed": ("SELECT id, upper(note) || n FROM events", lambda key, note: (f"{note.upper()}{key % 7}",)),
    "join": (
        "SELECT e.id, e.note, k.id FROM events e JOIN kinds k ON k.id = e.n",
        lambda key, note: (note, key % 7),
    ),
    "ordered": ("SELECT id, note FROM events ORDER BY id", lambda key, note: (note,)),
}

WRITES = {
    "update another table": "UPDATE progress SET n = n + 1 WHERE id = 0",
    "rewrite another table": "UPDATE progress SET n = n + id, note = upper(note)",
    "update all numbers": "UPDATE events SET n = n + 7",
    "rewrite some strings": "UPDATE events SET note = upper(note) WHERE id % 5 = 2",
    "delete a tenth": "DELETE FROM events WHERE id % 10 = 3",
    "delete all": "DELETE FROM events WHERE id >= 0",
    "truncate": "TRUNCATE events",
    "add a column": "ALTER TABLE events ADD COLUMN extra BIGINT DEFAULT 1",
    "drop": "DROP TABLE events",
}


class WrongRowsError(Exception):
    pass


class Run:
    def __init__(self, program, folder):
        self.program, self.path = program, Path(folder) / "db"
        self.holder, self.readers, self.last_page = None, [], []

    def note(self, key):
        return f"n{key}".ljust(self.program["width"], "x")

    def rows(self, start, stop):
        ids = np.arange(start, stop)
        return {"id": ids, "n": ids % 7, "note": list(map(self.note, range(start, stop)))}

    def create(self, name, n_rows):
        self.store.sql(f"CREATE TABLE {name} (id BIGINT PRIMARY KEY, n BIGINT, note TEXT)")
        for start in range(0, n_rows, BATCH_ROWS):
            self.store.table(name).insert(self.rows(start, min(start + BATCH_ROWS, n_rows))).result()

    def open(self):
        program, options = self.program, {"timeout_s": TIMEOUT_S}
        if program["storage_mib"]:
            options["spec"] = ClusterSpec(storage=StorageLimits(memory_bytes=program["storage_mib"] << 20))
        if (place := program["place"]) in ("shared", "served"):
            Authority.create(certs := self.path.with_name("certs")).issue("client/app")
            command = [sys.executable, "-c", HOLDER, self.path, place, certs]
            self.holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            url = self.holder.stdout.readline().strip()
            if place == "shared":
                self.store = crescando.open(self.path, shared=True, **options)
            else:
                self.store = crescando.connect(url, tls=certs, **options)
        elif place == "partitions":
            self.store = crescando.open(storages=3, replication=1, **options)
        else:
            self.store = crescando.open(**options)
        self.create("kinds", 7)
        self.create("progress", 30_000)
        self.create("events", program["n_rows"])

    def fill(self):
        self.create("ballast", 0)
        with suppress(MemoryFullError):
            for start in range(0, 10_000_000, BATCH_ROWS):
                self.store.table("ballast").insert(self.rows(start, start + BATCH_ROWS)).result()

    def declare(self, kind, query):
        sql, expected = QUERIES[query]
        keys = [key for key in range(self.program["n_rows"]) if query != "filter" or key % 4 != 1]
        self.readers.append((self.pages(kind, sql), expected, set(keys)))
        self.fetch(len(self.readers) - 1, 1)

    def pages(self, kind, sql):
        if kind == "stream":
            for page in self.store.stream(sql):
                yield page.rows()
        elif kind == "arrow":
            for batch in self.store.arrow_reader(sql):
                yield list(zip(*(each.to_pylist() for each in batch.columns), strict=True))
        else:
            connection = dbapi.connect(self.store, autocommit=kind == "cursor")
            cursor = connection.execute(sql)
            if kind == "committed cursor":
                connection.commit()
            yield from iter(lambda: cursor.fetchmany(BATCH_ROWS), [])

    def fetch(self, reader, n_pages):
        pages, expected, missing = self.readers[reader]
        for _, page in zip(range(n_pages), pages, strict=False):
            self.last_page = [row[0] for row in page]
            for key, *values in page:
                if key not in missing or tuple(values) != expected(key, self.note(key)):
                    raise WrongRowsError(f"the row {key, *values} is wrong or repeated")
                missing.remove(key)

    def finish(self, reader):
        self.fetch(reader, sys.maxsize)
        if missing := self.readers[reader][2]:
            raise WrongRowsError(f"{len(missing)} rows are missing")

    def write(self, name):
        keys = self.last_page[:BATCH_ROWS]
        try:
            if name == "archive the page":
                self.store.table("events").delete(crescando.col("id").isin(keys)).result()
            elif name == "backfill the page":
                self.store.table("events").upsert([(x, 1, self.note(x).upper()) for x in keys]).result()
            else:
                self.store.sql(WRITES[name])
        except MemoryFullError:
            # How much room is left in a full store depends on each release's encodings.
            if not self.program["is_full"]:
                raise

    def pause(self, seconds):
        time.sleep(seconds)

    def end_holder(self, how):
        if how == "kill":
            self.holder.kill()
        else:
            self.holder.stdin.write("\n")
            self.holder.stdin.flush()
        self.holder.wait(TIMEOUT_S)


def main(program, folder):
    run = Run(json.loads(program), folder)
    try:
        for name, *arguments in run.program["steps"]:
            getattr(run, name)(*arguments)
            print("ok", flush=True)
    except Exception as error:  # noqa: BLE001  # Any error is an outcome.
        print(f"{type(error).__name__}: {error}".replace("\n", " "), flush=True)
    finally:
        if run.holder is not None:
            run.holder.kill()
        os._exit(0)


if __name__ == "__main__":
    main(*sys.argv[1:])
