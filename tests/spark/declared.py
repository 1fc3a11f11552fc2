"""A small stored table that Spark knows by a name."""

from tests.spark.tables import fresh


class Declared:
    """The ids 0 to 5, each with its remainder modulo 3 as the day."""

    def __init__(self, spark, store, at, kind="TABLE", **options):
        self.spark, self.store, self.name = spark, store, fresh("named")
        self.options = {**at, "table": self.name}
        store.sql(f"CREATE TABLE {self.name} (id bigint PRIMARY KEY, day bigint)")
        self.add(*range(6))
        if kind == "FRAME":
            spark.read.load(format="crescando", **self.options, **options).createTempView(self.name)
        else:
            spark.sql(f"CREATE {kind} {self.name} USING crescando OPTIONS ({clause(self.options | options)})")

    def add(self, *keys):
        """Insert rows without Spark."""
        self.store.table(self.name).insert([(key, key % 3) for key in keys]).result()

    def stored(self):
        return dict(self.store.table(self.name).select().rows())


def clause(options):
    return ", ".join(f"'{name}' = '{value}'" for name, value in options.items())


def ids(frame):
    return sorted(row[0] for row in frame.collect())
