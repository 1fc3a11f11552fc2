"""Generate tables and statements whose sizes lie on both sides of the real thresholds of writes.

Keys belong to *lanes*, one for each session. A lane's keys are either consecutive or interleaved with those
of the other lanes. With a threshold of 10,000, the first two lanes begin with rows at positions 0 to 10,001,
and a statement may cover positions 5,001 to 15,001 of one: about half of its keys then exist.
"""

import random
from dataclasses import dataclass
from enum import Flag, auto

from crescando_postgres.copy import incoming

from crescando.client.transactions import write_paths
from crescando.engine import preparing

THRESHOLDS = [
    (write_paths.OWN_ROWS, 4),
    (incoming.INSERT_ROWS_MAX, 6),
    (write_paths.LARGE_ROWS, 70),
    (write_paths.INSERTED_ROWS, 10),
    (write_paths.BUFFERED_ROWS, 3),
    (write_paths.LOOKUP_ROWS, 3),
    (write_paths.REQUEST_ROWS, 1.5),
    (preparing.LARGE_ROWS, 1.5),
    (write_paths.BUSY_ROWS, 0.6),
]
"""Each threshold with the weight of its schedules."""

N_LANES, LANE_KEYS = 3, 10_000_000
SHORT_LANE_ROWS = 30
"""The last lane begins with few rows, which keeps the tables small."""

LEVELS = ["READ COMMITTED", "READ UNCOMMITTED", "REPEATABLE READ", "SERIALIZABLE"]
STRENGTHS = ["UPDATE", "UPDATE", "NO KEY UPDATE", "SHARE", "KEY SHARE"]
REFERENCES = {
    "immediate": "",
    "deferred": "DEFERRABLE INITIALLY DEFERRED",
    "cascading": "ON DELETE CASCADE ON UPDATE CASCADE",
    "nulling": "ON DELETE SET NULL ON UPDATE CASCADE",
}
SHAPES = ["keyed", "keyed", "keyless", "unique", "unique", *REFERENCES]


class Effect(Flag):
    """What a statement can do to the rows that have its keys."""

    READS = auto()
    LOCKS = auto()
    UPDATES = auto()
    INSERTS = auto()
    DELETES = auto()
    MOVES = auto()
    """It assigns a key, which is that of the position one lane width further."""
    ALTERS = auto()
    WRITES = UPDATES | INSERTS | DELETES | MOVES


_SERIES = "generate_series({first}, {last}, {stride}) AS s (k)"
_PROPOSE = f"INSERT INTO item (id, code, n) SELECT k, k, {{mark}} FROM {_SERIES}"
_MERGE = f"MERGE INTO item USING {_SERIES} ON id = k WHEN MATCHED THEN"
_CHANGE = "n = item.n * 3 % 1000003 + {mark}"
"""This assignment does not commute, so the final rows show the order of all updates."""

_UPSERTS = Effect.UPDATES | Effect.INSERTS
FORMS = {
    "update": (Effect.UPDATES, f"UPDATE item SET {_CHANGE} WHERE {{where}}"),
    "returning": (Effect.UPDATES, f"UPDATE item SET {_CHANGE} WHERE {{where}} RETURNING id, n"),
    "unchanged": (Effect.UPDATES, "UPDATE item SET n = n WHERE {where}"),
    "join": (Effect.UPDATES, f"UPDATE item SET {_CHANGE} FROM {_SERIES} WHERE id = k"),
    "lookup": (Effect.UPDATES, "UPDATE item SET n = source.d FROM source WHERE id = k"),
    "in": (Effect.UPDATES, f"UPDATE item SET {_CHANGE} WHERE id IN (SELECT k FROM {_SERIES})"),
    "delete": (Effect.DELETES, "DELETE FROM item WHERE {where}"),
    "delete using": (Effect.DELETES, f"DELETE FROM item USING {_SERIES} WHERE id = k"),
    "delete in": (Effect.DELETES, "DELETE FROM item WHERE id IN (SELECT k FROM source)"),
    "merge": (
        _UPSERTS,
        f"{_MERGE} UPDATE SET {_CHANGE} WHEN NOT MATCHED THEN INSERT (id, code, n) VALUES (k, k, {{mark}})",
    ),
    "merge delete": (Effect.DELETES, f"{_MERGE} DELETE"),
    "upsert": (_UPSERTS, f"{_PROPOSE} ON CONFLICT (id) DO UPDATE SET {_CHANGE}"),
    "do nothing": (Effect.INSERTS, f"{_PROPOSE} ON CONFLICT DO NOTHING"),
    "insert": (Effect.INSERTS, _PROPOSE),
    "copy": (Effect.INSERTS, "COPY item (id, code, n) FROM STDIN (FORMAT csv)"),
    "move id": (Effect.MOVES, "UPDATE item SET id = id + {shift} WHERE {where}"),
    "move code": (Effect.MOVES, "UPDATE item SET code = id + {shift} WHERE {where}"),
    "lock": (Effect.LOCKS, "SELECT id, n FROM item WHERE {where} FOR {strength}"),
    "nowait": (Effect.LOCKS, "SELECT id, n FROM item WHERE {where} FOR {strength} NOWAIT"),
    "skip locked": (Effect.LOCKS, "SELECT id, n FROM item WHERE {where} FOR {strength} SKIP LOCKED"),
    "read": (Effect.READS, "SELECT count(*), sum(n) FROM item WHERE {where}"),
    "insert child": (Effect.INSERTS, f"INSERT INTO child SELECT -1 - k, k, {{mark}} FROM {_SERIES}"),
    "update child": (Effect.UPDATES, "UPDATE child SET n = n * 3 + {mark} WHERE {where}"),
    "delete child": (Effect.DELETES, "DELETE FROM child WHERE {where}"),
    "adopt child": (Effect.UPDATES, "UPDATE child SET parent = id WHERE {where}"),
    "own table": (
        Effect.READS,
        "CREATE TABLE own{mark} (id int, n int); INSERT INTO own{mark} SELECT id, n FROM item WHERE {where}",
    ),
    "add column": (Effect.ALTERS, "ALTER TABLE item ADD COLUMN extra{mark} int DEFAULT {mark}"),
    "add check": (Effect.ALTERS, "ALTER TABLE item ADD CHECK (n >= 0)"),
    "create index": (Effect.ALTERS, "CREATE INDEX ON item (n)"),
    "lock table": (Effect.ALTERS, "LOCK item IN SHARE MODE"),
}
CHILD_FORMS = [name for name in FORMS if name.endswith("child")]
DDL_FORMS = ["own table", "add column", "add check", "create index", "lock table"]
KEYED_FORMS = ["upsert", "do nothing"]
SOURCE_FORMS = ["lookup", "delete in"]


@dataclass(frozen=True)
class Keys:
    """The keys at some consecutive positions of a lane."""

    lane: int
    start: int
    count: int

    def overlaps(self, other):
        is_near = self.start < other.start + other.count and other.start < self.start + self.count
        return self.lane == other.lane and is_near


class Statement(str):
    """A statement's SQL, with what the excuses need to know about it. A COPY has its data as `rows`."""

    __slots__ = ("effect", "form", "keys", "rows")

    @classmethod
    def of(cls, sql, form="control", keys=()):
        statement = cls(sql)
        statement.form, statement.keys = form, keys
        statement.effect = FORMS[form][0] if form in FORMS else Effect(0)
        return statement

    @property
    def size(self):
        return self.keys[0].count if self.keys else 0

    def overlaps(self, other):
        return any(ours.overlaps(theirs) for ours in self.keys for theirs in other.keys)


class Workload:
    """The tables of one seed, and a source of statements on them."""

    def __init__(self, seed):
        self.rng = rng = random.Random(f"large {seed}")
        [self.threshold] = rng.choices(*zip(*THRESHOLDS, strict=True))
        self.width = self.threshold + 2
        self.stride = rng.choice([1, N_LANES])
        self.shape = rng.choice(SHAPES)
        self.n_sessions = rng.choice([2, 2, 3])
        self.levels = LEVELS if rng.random() < 0.3 else LEVELS[:1]
        self.has_savepoints = rng.random() < 0.3
        self.forms = self._choose_forms()
        self._source = Keys(0, 0, self._large_size())
        self._n_marks = 0

    def _choose_forms(self):
        excluded = [*CHILD_FORMS, *DDL_FORMS, *(KEYED_FORMS if self.shape == "keyless" else [])]
        forms = self.rng.sample([name for name in FORMS if name not in excluded], 5)
        if self.shape == "unique":
            forms.append("move code")
        if self.shape in REFERENCES:
            forms += [*self.rng.sample(CHILD_FORMS, 3), self.rng.choice(["delete", "move id"])]
        if self.threshold == write_paths.OWN_ROWS:
            forms.append("own table")
        if self.rng.random() < 0.15:
            forms += self.rng.sample(DDL_FORMS, 2)
        return forms

    @property
    def tables(self):
        return ["item", "child"] if self.shape in REFERENCES else ["item"]

    def setup(self):
        """Return the statements that create and fill the tables."""
        key = "" if self.shape == "keyless" else "PRIMARY KEY"
        unique = "UNIQUE" if self.shape == "unique" else ""
        statements = [
            "DROP SCHEMA schedules CASCADE",
            "CREATE SCHEMA schedules",
            f"CREATE TABLE item (id int {key}, code int {unique}, n int)",
        ]
        lanes = [Keys(0, 0, self.width), Keys(1, 0, self.width), Keys(2, 0, SHORT_LANE_ROWS)]
        statements += [_PROPOSE.format(mark=0, **self._terms(each)) for each in lanes]
        if self.shape in REFERENCES:
            # Only the first lane has children, so that the others can be deleted without an action.
            statements += [
                "CREATE TABLE child (id int PRIMARY KEY, parent int, n int)",
                f"INSERT INTO child SELECT k, k, 0 FROM {_SERIES}".format(**self._terms(lanes[0])),
                f"INSERT INTO child SELECT k, NULL, 0 FROM {_SERIES}".format(**self._terms(lanes[1])),
                f"ALTER TABLE child ADD FOREIGN KEY (parent) REFERENCES item {REFERENCES[self.shape]}",
                "CREATE INDEX ON child (parent)",
            ]
        if any(each in self.forms for each in SOURCE_FORMS):
            statements += [
                "CREATE TABLE source (k int PRIMARY KEY, d int)",
                f"INSERT INTO source SELECT k, k % 97 FROM {_SERIES}".format(**self._terms(self._source)),
            ]
        return statements

    def statement(self, session, *, in_transaction):
        """Return a statement, mostly on the session's own lane."""
        rng = self.rng
        form = rng.choice([each for each in self.forms if in_transaction or each != "lock table"])
        lane = session if rng.random() < 0.65 else rng.randrange(2)
        count = self._large_size() if rng.random() < 0.65 else rng.choice([1, 1, 20])
        if form in ("insert", "copy"):
            start = rng.choice([self.width] * 4 + [2 * self.width, 0])
        elif FORMS[form][0] & Effect.INSERTS and form not in CHILD_FORMS:
            start = rng.choice([0, self.width - count // 2, self.width])
        else:
            start = rng.choice([0, 0, 0, self.width - count, self.width - count, self.width])
        keys = self._source if form in SOURCE_FORMS else Keys(lane, start, count)
        return self.build(form, keys, rng.choice(STRENGTHS))

    def build(self, form, keys, strength):
        self._n_marks += 1
        effect, template = FORMS[form]
        terms = self._terms(keys)
        sql = template.format(mark=self._n_marks, strength=strength, **terms)
        targets = [Keys(keys.lane, keys.start + self.width, keys.count)] if effect & Effect.MOVES else []
        statement = Statement.of(sql, form, (keys, *targets))
        if form == "copy":
            ids = range(terms["first"], terms["last"] + 1, self.stride)
            statement.rows = "".join(f"{key},{key},{self._n_marks}\n" for key in ids)
        return statement

    def _large_size(self):
        return self.threshold + self.rng.choice([-1, 0, 1, 1, 1, 2, 2])

    def _terms(self, keys):
        origin = keys.lane * (LANE_KEYS if self.stride == 1 else 1)
        first = origin + keys.start * self.stride
        last = first + (keys.count - 1) * self.stride
        where = f"id BETWEEN {first} AND {last}"
        if keys.count == 1:
            where = f"id = {first}"
        elif self.stride > 1:
            where += f" AND id % {self.stride} = {keys.lane}"
        shift = self.width * self.stride
        return {"first": first, "last": last, "stride": self.stride, "where": where, "shift": shift}
