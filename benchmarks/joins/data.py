"""Generate the TPC-H tables with tpchgen-cli, and derive a star schema from them."""

import subprocess
import sysconfig
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import duckdb

TPCH_KEYS = {
    "region": ("r_regionkey",),
    "nation": ("n_nationkey",),
    "supplier": ("s_suppkey",),
    "customer": ("c_custkey",),
    "part": ("p_partkey",),
    "partsupp": ("ps_partkey", "ps_suppkey"),
    "orders": ("o_orderkey",),
    "lineitem": ("l_orderkey", "l_linenumber"),
}

STAR_KEYS = {
    "dates": ("d_datekey",),
    "supplier": ("s_suppkey",),
    "customer": ("c_custkey",),
    "part": ("p_partkey",),
    "lineorder": ("lo_orderkey", "lo_linenumber"),
}

# The star schema has a fifth of TPC-H's customers and suppliers, and amounts in cents.
_PLACE = """
    SELECT {0}_{1}key, {0}_name, rpad(n_name[:9], 9, ' ') || ({0}_{1}key // 7 % 10) AS {0}_city,
        n_name AS {0}_nation, r_name AS {0}_region
    FROM '{{folder}}/{2}.parquet' JOIN '{{folder}}/nation.parquet' ON {0}_nationkey = n_nationkey
        JOIN '{{folder}}/region.parquet' ON n_regionkey = r_regionkey
    WHERE {0}_{1}key <= {{n_{2}}} ORDER BY 1
"""
_STAR = {
    "dates": """
        SELECT strftime(day, '%Y%m%d')::int AS d_datekey, year(day)::int AS d_year,
            strftime(day, '%Y%m')::int AS d_yearmonthnum, strftime(day, '%b%Y') AS d_yearmonth,
            ((dayofyear(day) - 1) // 7 + 1)::int AS d_weeknuminyear
        FROM generate_series(DATE '1992-01-01', DATE '1998-12-31', INTERVAL 1 DAY) AS t(day)
    """,
    "supplier": _PLACE.format("s", "supp", "supplier"),
    "customer": _PLACE.format("c", "cust", "customer"),
    "part": """
        SELECT p_partkey, 'MFGR#' || p_brand[7] AS p_mfgr, 'MFGR#' || p_brand[7:8] AS p_category,
            'MFGR#' || p_brand[7:8] || (p_partkey // 3 % 40 + 1) AS p_brand1
        FROM '{folder}/part.parquet' ORDER BY 1
    """,
    "lineorder": """
        SELECT l_orderkey AS lo_orderkey, l_linenumber AS lo_linenumber,
            (o_custkey + o_orderkey) % {n_customer} + 1 AS lo_custkey, l_partkey AS lo_partkey,
            l_suppkey % {n_supplier} + 1 AS lo_suppkey, strftime(o_orderdate, '%Y%m%d')::int AS lo_orderdate,
            l_quantity::int AS lo_quantity, (l_extendedprice * 100)::bigint AS lo_extendedprice,
            (l_discount * 100)::int AS lo_discount,
            (l_extendedprice * (1 - l_discount) * 100)::bigint AS lo_revenue,
            (l_extendedprice * 60 / l_quantity)::bigint AS lo_supplycost
        FROM '{folder}/lineitem.parquet' JOIN '{folder}/orders.parquet' ON l_orderkey = o_orderkey
        ORDER BY 1, 2
    """,
}


@dataclass(frozen=True)
class Schema:
    """The Parquet files of a schema's tables, and their primary keys."""

    folder: Path
    keys: dict[str, tuple[str, ...]]

    def load_duckdb(self, link: Any) -> None:
        """Create the tables in DuckDB, and compress them."""
        for name in self.keys:
            link.read_parquet(str(self.folder / f"{name}.parquet")).create(name)
        link.execute("CHECKPOINT")

    def load(self, store: Any, link: Any) -> None:
        """Copy the tables from DuckDB to a store. Each is partitioned by the first column of its key."""
        for name, key in self.keys.items():
            batches = link.table(name).to_arrow_reader(1 << 18)
            table = store.create_table(name, like=batches.schema.empty_table(), primary_key=key)
            for batch in batches:
                table.insert(batch).result()


def generate(folder: Path, scale: float) -> dict[str, Schema]:
    """Return both schemas, and write their files unless `folder` has them."""
    tpch, star = folder / f"tpch-{scale:g}", folder / f"star-{scale:g}"
    if not (star / "complete").exists():
        program = Path(sysconfig.get_path("scripts")) / "tpchgen-cli"
        command = [program, "parquet", "--scale-factor", f"{scale:g}", "--output-dir", tpch]
        subprocess.run(list(map(str, command)), check=True, capture_output=True)
        star.mkdir(exist_ok=True)
        sizes = {"n_customer": round(30_000 * scale), "n_supplier": round(2_000 * scale)}
        with duckdb.connect() as link:
            link.execute("SET enable_progress_bar = false")
            for name, query in _STAR.items():
                rows = link.sql(query.format(folder=str(tpch).replace("'", "''"), **sizes))
                rows.write_parquet(str(star / f"{name}.parquet"))
        (star / "complete").touch()
    return {"star": Schema(star, STAR_KEYS), "tpch": Schema(tpch, TPCH_KEYS)}
