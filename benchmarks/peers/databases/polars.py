"""Polars: a batch of reads as a join with a frame of constants, written by hand."""

from typing import Any

import pyarrow as pa

from benchmarks.peers.databases.base import Rival, Ways
from benchmarks.tickets.work import OUTPUTS, Points


class Polars(Rival):
    """The frame, as strings and with the joined column as a category too."""

    name = "polars"
    module = "polars"
    package = "polars"
    lacks = "no order between reads and writes, no writes in place, no concurrent clients"

    def load(self, table: pa.Table) -> None:
        import polars as pl

        self.frame: Any = pl.from_arrow(table)
        coded: Any = self.frame
        self.coded = coded.with_columns(pl.col("rloc").cast(pl.Categorical))

    def close(self) -> None:
        self.__dict__.pop("frame", None)
        self.__dict__.pop("coded", None)

    def points(self) -> Ways:
        """Ways to do reads of one value each."""
        import polars as pl

        def keys(work: Points) -> Any:
            return pl.DataFrame({"op": range(len(work)), "rloc": work.keys}).lazy()

        def from_keys(work: Points) -> pa.Table:
            joined = keys(work).join(self.frame.lazy(), on="rloc", maintain_order="left")
            return joined.select("op", *OUTPUTS).collect().to_arrow()

        def from_rows(work: Points) -> pa.Table:
            joined = self.frame.lazy().join(keys(work), on="rloc")
            return joined.select("op", *OUTPUTS).sort("op").collect().to_arrow()

        def streaming(work: Points) -> pa.Table:
            joined = self.frame.lazy().join(keys(work), on="rloc").select("op", *OUTPUTS)
            return joined.sort("op").collect(engine="streaming").to_arrow()

        def filtered(work: Points) -> pa.Table:
            wanted: Any = keys(work).collect()
            kept = self.frame.lazy().filter(pl.col("rloc").is_in(wanted["rloc"].implode()))
            joined = kept.join(wanted.lazy(), on="rloc").select("op", *OUTPUTS)
            return joined.sort("op").collect().to_arrow()

        def coded(work: Points) -> pa.Table:
            wanted = keys(work).with_columns(pl.col("rloc").cast(pl.Categorical))
            joined = wanted.join(self.coded.lazy(), on="rloc", maintain_order="left")
            return joined.select("op", *OUTPUTS).collect().to_arrow()

        return {
            "constants joined with rows": from_keys,
            "rows joined with constants": from_rows,
            "streaming": streaming,
            "filter, then join": filtered,
            "categories": coded,
        }
