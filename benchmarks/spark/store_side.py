"""A cluster of processes over mutual TLS, loaded and extracted through its data source."""

import time
from typing import TYPE_CHECKING, Any

from benchmarks.launched import TIMEOUT_S, Cluster
from benchmarks.spark.side import KEY, Side

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession


class Crescando(Side):
    """The data source, to a cluster with so many copies of each row."""

    def __init__(self, spark: SparkSession, schema: Any, *, replication: int) -> None:
        super().__init__(spark, schema)
        self.replication = replication
        self.storages = max(2, replication)
        self.name = f"crescando, {replication} replica{'s' * (replication > 1)}"

    def open(self) -> None:
        from crescando.spark import table_schema

        self._cluster = Cluster(self.storages, self.replication)
        self._cluster.wait_until_quiet()
        self._store = self._cluster.store
        self._table_schema = table_schema("tickets", self.schema, primary_key=KEY)

    def clear(self) -> None:
        if "tickets" in self._store.tables():
            self._store.drop_table("tickets")
        self._store.create_table(self._table_schema)

    def load(self, frame: DataFrame) -> None:
        self._options(frame.write).option("job", f"load-{time.monotonic_ns()}").mode("append").save()

    def extract(self) -> DataFrame:
        frame: DataFrame = self._options(self.spark.read).load()
        return frame

    def close(self) -> None:
        cluster = self.__dict__.pop("_cluster", None)
        if cluster is not None:
            cluster.close()

    @property
    def target(self) -> dict[str, Any]:
        """The options that lead to the cluster."""
        return {"url": self._cluster.url, "tls": str(self._cluster.certificate), "timeout_s": TIMEOUT_S}

    def _options(self, either: Any) -> Any:
        return either.format("crescando").options(**self.target, table="tickets")
