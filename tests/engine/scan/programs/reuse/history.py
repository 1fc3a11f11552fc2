"""Refresh the panels of a seed between writes and other events, and compare each answer with a scan."""

from contextlib import ExitStack, nullcontext
from random import Random
from types import SimpleNamespace
from unittest.mock import patch

import numpy as np
import psycopg
from crescando_postgres import ServerThread

from crescando.engine.scan.programs.reuse import refresh
from crescando.engine.scan.programs.scans import ProgramScan
from crescando.engine.storage.segment import Segment
from tests.composition.direct_scans import through_the_log
from tests.engine.scan.programs.harness import dividing, routed
from tests.engine.scan.programs.reuse.database import N_TAGS, SALES_PER_ORDER, TIMEOUT_S, Database, time_of
from tests.engine.scan.programs.reuse.panels import Panel

PANELS = 6

_CLUSTERS = (1, 1), (1, 1), (2, 1), (1, 1), (1, 1), (1, 1), (3, 2), (1, 1)
"""The storage processes and replicas, by seed."""

_ROLES = {"west": "America/New_York", "east": "Asia/Kathmandu"}
_JOINED = "orders", "shops", "tags"
_ASSIGNMENTS = {
    "sales": (
        "at = {time}",
        "at = NULL",
        "ord = {id} / 8",
        "kind = {n}",
        "kind = NULL",
        "qty = qty + 1",
        "qty = {id}",
        "big = -big, price = price + 0.01",
        "ratio = {n}e9",
        "ratio = '-0'",
        "tag = 'new{n}'",
        "tag = NULL",
        "batch = 'b{n}'",
        "batch = 'a{id}'",
        "rate = {n}.5",
        "spare = {n}",
    ),
    "orders": (
        "ref = {id}",
        "ref = NULL",
        "at = {time}",
        "shop = {n}",
        "status = 'new{n}'",
        "fee = fee + 1",
        "fee = NULL",
        "spare = {n}",
    ),
    "shops": ("region = 'new{n}'", "size = {n}", "batch = 'b{id}'", "batch = NULL"),
    "tags": ("tag = 'new{n}'", "family = 'f{n}'", "weight = weight + 1"),
}
_UPSERTS = {
    "sales": "(id, at, ord, kind, qty, tag, batch) VALUES ({key}, {time}, {id} / 8, 1, {n}, 't{n}', 'b{n}') "
    "ON CONFLICT (id) DO UPDATE SET qty = excluded.qty",
    "orders": "(id, ref, at, shop, status, fee) VALUES ({key}, {id}, {time}, {n}, 's{n}', {n}) "
    "ON CONFLICT (id) DO UPDATE SET fee = excluded.fee",
    "shops": "VALUES ({key}, 'r{n}', {n}, 'b{id}') ON CONFLICT (id) DO UPDATE SET size = excluded.size",
    "tags": "VALUES ({key}, 't{id}', 'f{n}', {n}) ON CONFLICT (id) DO UPDATE SET weight = excluded.weight",
}
_COUNTED = {
    "compactions": (Segment, "compact"),
    "recoded segments": (Segment, "recode"),
    "parts of divided scans": (ProgramScan, "add_part"),
}


def weight_of(seed):
    """Return a seed's relative share of the executions. Those of a cluster cost several times as much."""
    return 8 if _CLUSTERS[seed % len(_CLUSTERS)] == (1, 1) else 1


class History(ExitStack):
    """The seed fixes all statements, but not the timing of the store's threads.

    On average, `n_viewers` executions of a statement are compared with one scan of the same snapshot.
    """

    def __init__(self, seed, counts, n_viewers=3):
        super().__init__()
        self._seed, self._counts, self._rng = seed, counts, Random(seed)
        self._storages, self._replication = _CLUSTERS[seed % len(_CLUSTERS)]
        self._n_viewers = n_viewers
        self._snapshots, self._memos, self._n_late = [], set(), 0

    def run(self, n_executions):
        """Compare at least so many executions, with each event at least once."""
        self._open()
        rng, first = self._rng, self._counts["executions"]
        events = [
            self._compaction,
            self._dictionary_cleanup,
            self._memo_eviction,
            self._schema_change,
            self._reload,
            self._transaction,
            self._wide_update,
        ]
        if self._storages > 1:
            events.append(self._move)
        rng.shuffle(events)
        n_events, n_wanted = 0, max(len(events), n_executions // 400)
        while (n_done := self._counts["executions"] - first) < n_executions or n_events < n_wanted:
            if n_done * (n_wanted + 1) >= (n_events + 1) * n_executions:
                event = events[n_events % len(events)]
                self._counts["event:" + event.__name__.replace("_", " ")] += 1
                event()
                n_events += 1
            self._round()

    def _open(self):
        rng, n_zones = self._rng, 8 if self._storages == 1 else 14
        database = Database(n_zones, seed=self._seed, storages=self._storages, replication=self._replication)
        self._database = self.enter_context(database)
        database.open()
        database.create_tables()
        self._store = database.store
        self.callback(self._close_snapshots)
        self.enter_context(
            patch.multiple(
                refresh, NEIGHBOURS=rng.choice([0, 0, 1]), RUN_WORK_PER_WORD=rng.choice([0, 64, 1_000])
            )
        )
        for label, (owner, name) in _COUNTED.items():
            self.enter_context(patch.object(owner, name, self._counting(label, getattr(owner, name))))
        url = self.enter_context(ServerThread(self._store)).url
        self._viewers = [self._viewer(url, role, zone) for role, zone in _ROLES.items()]
        self._panels = [Panel(rng, database.n_sales) for _ in range(PANELS)]

    def _counting(self, label, function):
        def counted(*args, **options):
            self._counts[label] += 1
            return function(*args, **options)

        return counted

    def _viewer(self, url, role, zone):
        """Return a session of the PostgreSQL server, since only that has roles."""
        connection = self.enter_context(psycopg.connect(url, autocommit=True, prepare_threshold=None))
        connection.execute(f"CREATE ROLE {role} IN ROLE pg_read_all_data")
        connection.execute(f"SET SESSION AUTHORIZATION {role}")
        connection.execute(f"SET TIME ZONE '{zone}'")
        return SimpleNamespace(sql=connection.execute)

    def _round(self):
        rng = self._rng
        if rng.random() < 0.1:
            self._panels[rng.randrange(PANELS)] = Panel(rng, self._database.n_sales)
        if not self._snapshots or rng.random() < 0.1:
            self._close_snapshots(n_left=1)
            self._snapshots.append(self._database.snapshot())
        for _ in range(rng.randint(1, 2)):
            self._counts["writes"] += 1
            if rng.random() < 0.15:
                self._append()
            else:
                self._store.sql(self._write())
        with (
            dividing() if rng.random() < 0.15 else nullcontext(),
            through_the_log() if rng.random() < 0.1 else nullcontext(),
        ):
            for panel in self._panels:
                self._refresh(panel, self._store, "current state")
                if (draw := rng.random()) < 0.15:
                    self._refresh(panel, rng.choice(self._snapshots), "old snapshot")
                elif draw < 0.25:
                    self._refresh(panel, rng.choice(self._viewers), "other time zone and role")
                else:
                    self._refresh(panel, self._store, "current state")

    def _refresh(self, panel, session, situation):
        sql = panel.next_statement()
        if session not in self._viewers:
            sql = sql.replace("current_user", "'owner'::text")
        try:
            with routed(panel.method) if panel.method else nullcontext():
                answers = self._database.compare(sql, session, self._rng.randint(1, 2 * self._n_viewers - 1))
        except Exception as error:
            error.add_note(f"seed {self._seed}, {situation}, join method {panel.method}: {sql}")
            raise
        self._memos.update(each.resources.memos for each in self._database.bindings)
        self._counts["scans without reuse"] += 1
        for label in "executions", situation, *panel.features:
            self._counts[label] += len(answers)
            self._counts[f"{label}, reusing"] += sum(each.n_reused_rows > 0 for each in answers)

    def _close_snapshots(self, n_left=0):
        while len(self._snapshots) > n_left:
            self._snapshots.pop(0).close()

    def _write(self):
        """Return a statement that changes a few rows."""
        rng = self._rng
        (name,) = rng.choices(["sales", *_JOINED], [8, 5, 3, 1])
        n_ids, draw = self._database.n_ids(name), rng.random()
        key, width = rng.randrange(n_ids), rng.choice([0, n_ids // 500])
        where = f"id BETWEEN {key} AND {key + width}" if width else f"id = {key}"
        self._n_late += 1
        if draw < 0.6:
            sql = f"UPDATE {name} SET {rng.choice(_ASSIGNMENTS[name])} WHERE {where}"
        elif draw < 0.72:
            sql = f"DELETE FROM {name} WHERE {where}"
        elif draw < 0.75:
            sql = f"UPDATE {name} SET id = {-self._n_late} WHERE id = {key}"
        else:
            key = rng.choice([key, min(key // 10 * 10 + 7, n_ids - 1), -self._n_late])
            sql = f"INSERT INTO {name} {_UPSERTS[name]}"
        time = time_of(rng.randrange(self._database.n_sales))
        return sql.format(key=key, id=rng.randrange(n_ids), n=rng.randrange(N_TAGS // 2), time=time)

    def _append(self, n_sales=None):
        database = self._database
        before = {name: database.n_ids(name) for name in ("sales", "orders", "shops")}
        database.n_sales += n_sales or self._rng.choice([SALES_PER_ORDER, 100, 800])
        for name, first in before.items():
            if first < database.n_ids(name):
                database.insert(name, np.arange(first, database.n_ids(name)))

    def _compaction(self):
        for name in self._rng.choice([["sales"], ["sales", "orders"]]):
            n_ids = self._database.n_ids(name)
            first = self._rng.randrange(n_ids // 2)
            self._store.sql(
                f"DELETE FROM {name} WHERE id BETWEEN {first} AND {first + n_ids // 2} AND id % 5 < 3"
            )
        self._append(3_000)

    def _dictionary_cleanup(self):
        """Retire an early string, so that the codes of the others change, and add many unused ones."""
        name, column = self._rng.choice([("sales", "tag"), ("orders", "status")])
        self._store.sql(f"UPDATE {name} SET {column} = NULL WHERE {column} LIKE '_{self._rng.randrange(4)}'")
        for panel in self._panels:
            self._refresh(panel, self._store, "current state")
        recent = f"id > {self._database.n_ids(name) - 100}"
        for value in *(f"'unused{n} ' || id" for n in range(6)), "'new1'":
            self._store.sql(f"UPDATE {name} SET {column} = {value} WHERE {recent}")

    def _memo_eviction(self):
        for each in self._memos:
            each.clear()

    def _schema_change(self):
        """Replace a column that the panels read with another of the same name."""
        self._close_snapshots()
        name, column = self._rng.choice([("sales", "kind"), ("orders", "fee"), ("tags", "weight")])
        self._store.sql(f"ALTER TABLE {name} DROP COLUMN {column}")
        self._store.sql(f"ALTER TABLE {name} ADD COLUMN {column} int")
        for panel in self._panels:
            self._refresh(panel, self._store, "current state")
        self._store.sql(f"UPDATE {name} SET {column} = abs(id) % 6")

    def _reload(self):
        self._close_snapshots()
        name = self._rng.choice(_JOINED)
        if self._rng.random() < 0.5:
            self._database.create(name)
        else:
            self._store.sql(f"TRUNCATE {name}")
            self._database.fill(name)

    def _wide_update(self):
        self._store.sql(
            f"UPDATE sales SET qty = qty + 1, price = -price WHERE id % 500 = {self._rng.randrange(500)}"
        )

    def _transaction(self):
        with self._store.subsession() as session:
            session.sql("BEGIN")
            for panel in self._panels:
                session.sql(self._write())
                self._refresh(panel, session, "writing transaction")
                self._refresh(panel, self._store, "current state")
            session.sql(self._rng.choice(["COMMIT", "ROLLBACK"]))

    def _move(self):
        self._close_snapshots()
        cluster = self._store.cluster
        status = cluster.status()
        if not status.standbys:
            cluster.start_storage()
        member = self._rng.choice(status.ring).process
        if self._rng.random() < 0.3:
            move = cluster.replace(member)
        else:
            move = cluster.contract(member) if len(status.ring) > self._replication else cluster.expand()
        for panel in self._panels:
            self._refresh(panel, self._store, "after the start of a move")
        move.result(TIMEOUT_S)
