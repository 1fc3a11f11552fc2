"""Generate frames that depend on row order, and histories of actions, caches and writes on them."""

from collections import Counter

from pyspark.sql import functions as F  # noqa: N812

from crescando.spark import load
from tests.spark.programs import Program, through_view


class History(Program):
    """One frame and its ancestors. `is_portable` unless Spark leaves its rows unspecified on Parquet."""

    def __init__(self, seed, source):
        super().__init__(f"history {seed}")
        self.frames, self.steps, self.is_portable = [source], [], True
        rng = self.rng
        (key,), n_rows = self.columns(1, 1), rng.choice([7, 40, 250])
        selections = {
            "limit": lambda rows: rows.limit(n_rows),
            "offset": lambda rows: rows.offset(3).limit(n_rows),
            "unpushed": lambda rows: rows.where("id % 3 > 0").limit(n_rows),
            "ties": lambda rows: rows.orderBy(key.desc()).limit(n_rows),
            "sample": lambda rows: rows.sample(fraction=0.5, seed=n_rows),
            "draw": lambda rows: rows.where(F.rand(n_rows) < 0.7),
            "number": lambda rows: rows.withColumn("n", F.monotonically_increasing_id()),
        }
        if rng.random() < 0.6:
            self.extend("filter", self.filtered)
        if rng.random() < 0.2:
            self.extend("union", lambda rows: rows.where("id >= 280").union(source.where("id < 200")))
        elif rng.random() < 0.15:
            shuffled = source.where("id >= 100").dropDuplicates(["id"])
            self.extend("shuffled union", lambda rows: rows.where("id < 20").union(shuffled).limit(n_rows))
        for name in rng.choices(list(selections), k=rng.randint(1, 2)):
            self.extend(name, selections[name])
        if rng.random() < 0.2:
            totals = F.count("*").alias("size"), F.expr("bit_xor(id) AS unpushed")
            self.extend("groups", lambda rows: rows.groupBy("small").agg(*totals))
            self.extend("first groups", lambda rows: rng.choice([rows, rows.orderBy("size")]).limit(5))

    def extend(self, name, step):
        frame = self.frames[-1]
        if self.rng.random() < 0.2:
            frame = through_view(frame, f"step{len(self.frames)}")
            self.steps.append("view")
        self.frames.append(step(frame))
        self.steps.append(name)
        self.is_portable &= name not in ("ties", "shuffled union", "groups")

    def narrow(self):
        """Return the unique first column and any generated ids."""
        frame = self.frames[-1]
        return frame.select(frame.columns[0], *{"n"} & set(frame.columns))

    def rows(self):
        return Counter(map(tuple, self.narrow().collect()))

    def disagreement(self, change_rows, archive):
        """Return the name of an action that sees other rows than the first did, or None.

        Before each, `change_rows` writes the source, and a cache may appear or disappear.
        """
        frame, names, rng = self.frames[-1], self.narrow().columns, self.rng
        self.expected = expected = Counter(tuple(row[name] for name in names) for row in frame.collect())
        keys = Counter(row[0] for row in expected.elements())
        checks = {
            "collect": lambda: self.rows() == expected,
            "take": lambda: Counter(map(tuple, self.narrow().take(4))) <= expected,
            "project": lambda: Counter(row[0] for row in frame.select(names[0], F.rand(1)).collect()) == keys,
            "count": lambda: dict(frame.groupBy(names[0]).count().collect()) == keys,
            "sql": lambda: (
                Counter(map(tuple, through_view(frame, "last").select(names).collect())) == expected
            ),
        }
        chosen = rng.sample(list(checks.items()), 2)
        if names[0] == "id" and rng.random() < 0.08:
            chosen[0] = "writes", lambda: self.is_archived_and_deleted(keys, *archive)
        try:
            for name, check in chosen:
                change_rows()
                frame.sparkSession.catalog.clearCache()
                if rng.random() < 0.4:
                    index = rng.randrange(len(self.frames))
                    self.frames[index].cache()
                    self.steps.append(f"cache {index}")
                self.steps.append(name)
                if not check():
                    return name
        finally:
            frame.sparkSession.catalog.clearCache()
        return None

    def is_archived_and_deleted(self, keys, table, at):
        """Insert the keys into an empty declared table, and delete them again through a view."""
        table.delete("true").result()
        self.frames[-1].select("id").write.insertInto(table.name)
        archived = Counter(table.select().column("id"))
        outcome = load(through_view(self.frames[-1], "last").select("id"), table.name, write="delete", **at)
        return (archived, outcome.missing, table.count()) == (keys, 0, 0)
