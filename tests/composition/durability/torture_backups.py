"""Take backups during DDL and writes; each must restore to a state that existed at its log position.

Each migrator changes its own tables one step at a time and records their content after every step. A
backup must equal one recorded state of every migrator, and that state must lie between the writes that
were ordered before and after the backup's position.
"""

import contextlib
import copy
import random
import shutil
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import crescando
from tests.cluster.nodes.clusters import PATIENCE_S, until

TABLES = 3


class Migrator:
    def __init__(self, session, prefix, seed):
        self.session, self.prefix, self.rng = session, prefix, random.Random(seed)
        self.states = [{}]  # Table name -> (columns, rows by key). The last may be in progress.
        self.n_done = 0
        self.positions = {}  # State number -> position of the write that produced it.

    def run(self, stop):
        while not stop.is_set():
            state = copy.deepcopy(self.states[-1])
            step = self._plan(state, f"{self.prefix}{self.rng.randrange(TABLES)}", len(self.states))
            self.states.append(state)
            if isinstance(step, str):
                self.session.sql(step)
            else:
                self.positions[self.n_done + 1] = step().result().position
            self.n_done += 1

    def _plan(self, state, name, n):
        """Apply a random step to the model, and return it as SQL or as a function that submits it."""
        if name not in state:
            state[name] = ["k", f"c{n}"], {}
            return f"CREATE TABLE {name} (k BIGINT PRIMARY KEY, c{n} TEXT)"
        columns, rows = state[name]
        kind = self.rng.choice(("drop", "add", "remove", "rename", "update", "insert", "insert"))
        if kind == "drop":
            del state[name]
            return f"DROP TABLE {name}"
        if kind == "add":
            columns.append(f"c{n}")
            for row in rows.values():
                row.append(None)
            return f"ALTER TABLE {name} ADD COLUMN c{n} TEXT"
        if kind == "remove" and len(columns) > 2:
            for row in rows.values():
                del row[1]
            return f"ALTER TABLE {name} DROP COLUMN {columns.pop(1)}"
        if kind == "rename":
            old, columns[1] = columns[1], f"c{n}"
            return f"ALTER TABLE {name} RENAME COLUMN {old} TO c{n}"
        if kind == "update":
            for row in rows.values():
                row[-1] = f"u{n}"
            return lambda: self.session.table(name).update(None, f"{columns[-1]} = 'u{n}'")
        new = [[8 * n + i, *(f"{column}-{n}" for column in columns[1:])] for i in range(8)]
        rows.update((row[0], row) for row in new)
        return lambda: self.session.table(name).insert(list(map(tuple, new)))

    def check(self, found, position, first, last):
        """Require that the restored tables equal one of the states `first` to `last` that fits a position."""
        first = max([first, *(n for n, at in self.positions.items() if at < position)])
        last = min([last, *(n - 1 for n, at in self.positions.items() if at > position)])
        own = {name: table for name, table in found.items() if name.startswith(self.prefix)}
        assert own in self.states[first : last + 1], f"no state at position {position} is {own}"


def restored(path, at=None):
    with crescando.open(timeout_s=PATIENCE_S) as store:
        crescando.restore(store, path, at=at)
        tables = [store.table(name) for name in store.tables()]
        return {
            table.name: (
                list(table.schema.column_names),
                {row[0]: list(row) for row in table.select().rows()},
            )
            for table in tables
        }


def back_up_during_ddl(store, folder, backups, seed, migrators=2, before_each=lambda n: None):
    """Take and check a series of backups of an empty store; return the numbers of backups and of steps."""
    store.sql("CREATE TABLE unchanged (k BIGINT PRIMARY KEY)")
    workers = [Migrator(store.session(f"m{n}"), f"m{n}_", seed * 100 + n) for n in range(migrators)]
    stop, taken = threading.Event(), []
    with ThreadPoolExecutor(migrators) as pool:
        running = [pool.submit(worker.run, stop) for worker in workers]
        try:
            until(lambda: all(x.n_done for x in workers) or any(x.done() for x in running), "DDL runs")
            for n in range(backups):
                before_each(n)
                before = [worker.n_done for worker in workers]
                done = crescando.backup(store, folder / "series")
                taken.append((done, before, [len(worker.states) - 1 for worker in workers]))
        finally:
            stop.set()
    for each in running:
        each.result()
    for done, before, after in taken:
        found = restored(folder / "series", done.time)
        assert "unchanged" in found
        for worker, first, last in zip(workers, before, after, strict=True):
            worker.check(found, done.position, first, last)
    shutil.rmtree(folder / "series")
    return Counter(backups=len(taken), steps=sum(worker.n_done for worker in workers))


def run(folder, backups, seed, site):
    """Spread the backups over two embedded stores and a cluster that is reached over TLS."""

    @contextlib.contextmanager
    def cluster():
        with site.up(), site.connect() as store:
            yield store

    stores = (
        lambda: crescando.open(timeout_s=PATIENCE_S),
        lambda: crescando.open(folder / "db", storages=3, replication=2, timeout_s=PATIENCE_S),
        cluster,
    )
    seen = Counter()
    for n, opened in enumerate(stores):
        if share := len(range(n, backups, len(stores))):
            with opened() as store:
                seen += back_up_during_ddl(store, folder, share, seed + n)
    return dict(seen)
