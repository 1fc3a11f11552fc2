"""The 22 business questions of TPC-H, with constants drawn from the ranges of its specification."""

from collections.abc import Callable
from random import Random

from benchmarks.joins.words import COLORS, COMMENT_WORDS, CONTAINERS, MODES, NATIONS, REGIONS, SEGMENTS, TYPES

_NET = "l_extendedprice * (1 - l_discount)"

QUERIES: dict[str, Callable[[Random, float], str]] = {}
"""Each takes the random generator and the scale factor."""


def _query(function: Callable[[Random, float], str]) -> Callable[[Random, float], str]:
    QUERIES[str(len(QUERIES) + 1)] = function
    return function


def _months(column: str, first: int, n: int) -> str:
    """Return the test for `n` months, beginning `first` months after January 1993."""
    start, end = (f"DATE '{1993 + each // 12}-{each % 12 + 1:02}-01'" for each in (first, first + n))
    return f"{column} >= {start} AND {column} < {end}"


def _year(rng: Random, column: str) -> str:
    return _months(column, 12 * rng.randrange(5), 12)


def _brand(rng: Random) -> str:
    return f"'Brand#{rng.randint(1, 5)}{rng.randint(1, 5)}'"


def _nation(rng: Random) -> str:
    return f"'{rng.choice(list(NATIONS))}'"


@_query
def _pricing_summary(rng: Random, _: float) -> str:
    return f"""
        SELECT l_returnflag, l_linestatus, sum(l_quantity) AS quantity, sum(l_extendedprice) AS gross,
            sum({_NET}) AS net, sum({_NET} * (1 + l_tax)) AS charged, avg(l_quantity) AS mean_quantity,
            avg(l_extendedprice) AS mean_price, avg(l_discount) AS mean_discount, count(*) AS n
        FROM lineitem WHERE l_shipdate <= DATE '1998-{rng.randint(8, 9):02}-{rng.randint(1, 30):02}'
        GROUP BY l_returnflag, l_linestatus ORDER BY l_returnflag, l_linestatus"""


@_query
def _cheapest_supplier(rng: Random, _: float) -> str:
    offers = f"""partsupp JOIN supplier ON s_suppkey = ps_suppkey JOIN nation ON n_nationkey = s_nationkey
        JOIN region ON r_regionkey = n_regionkey AND r_name = '{rng.choice(list(REGIONS))}'"""
    return f"""
        SELECT s_acctbal, s_name, n_name, p_partkey, p_mfgr, s_address, s_phone, s_comment
        FROM {offers} JOIN part ON p_partkey = ps_partkey
        WHERE p_size = {rng.randint(1, 50)} AND p_type LIKE '%{rng.choice(TYPES[2])}'
            AND ps_supplycost = (SELECT min(ps_supplycost) FROM {offers} WHERE ps_partkey = p_partkey)
        ORDER BY s_acctbal DESC, n_name, s_name, p_partkey LIMIT 100"""


@_query
def _shipping_priority(rng: Random, _: float) -> str:
    day = f"DATE '1995-03-{rng.randint(1, 31):02}'"
    return f"""
        SELECT l_orderkey, sum({_NET}) AS revenue, o_orderdate, o_shippriority
        FROM customer JOIN orders ON o_custkey = c_custkey JOIN lineitem ON l_orderkey = o_orderkey
        WHERE c_mktsegment = '{rng.choice(SEGMENTS)}' AND o_orderdate < {day} AND l_shipdate > {day}
        GROUP BY l_orderkey, o_orderdate, o_shippriority ORDER BY revenue DESC, o_orderdate LIMIT 10"""


@_query
def _order_priority(rng: Random, _: float) -> str:
    return f"""
        SELECT o_orderpriority, count(*) AS n FROM orders
        WHERE {_months("o_orderdate", rng.randrange(58), 3)}
            AND EXISTS (SELECT * FROM lineitem WHERE l_orderkey = o_orderkey AND l_commitdate < l_receiptdate)
        GROUP BY o_orderpriority ORDER BY o_orderpriority"""


@_query
def _local_suppliers(rng: Random, _: float) -> str:
    return f"""
        SELECT n_name, sum({_NET}) AS revenue
        FROM customer JOIN orders ON o_custkey = c_custkey JOIN lineitem ON l_orderkey = o_orderkey
            JOIN supplier ON s_suppkey = l_suppkey AND s_nationkey = c_nationkey
            JOIN nation ON n_nationkey = s_nationkey JOIN region ON r_regionkey = n_regionkey
        WHERE r_name = '{rng.choice(list(REGIONS))}' AND {_year(rng, "o_orderdate")}
        GROUP BY n_name ORDER BY revenue DESC"""


@_query
def _revenue_change(rng: Random, _: float) -> str:
    cents = rng.randint(2, 9)
    return f"""
        SELECT sum(l_extendedprice * l_discount) AS revenue FROM lineitem
        WHERE {_year(rng, "l_shipdate")} AND l_discount BETWEEN 0.{cents - 1:02} AND 0.{cents + 1:02}
            AND l_quantity < {rng.randint(24, 25)}"""


@_query
def _volume_shipping(rng: Random, _: float) -> str:
    a, b = rng.sample(list(NATIONS), 2)
    return f"""
        SELECT seller, buyer, shipped, sum(volume) AS revenue FROM (
            SELECT sn.n_name AS seller, cn.n_name AS buyer, extract(year FROM l_shipdate) AS shipped,
                {_NET} AS volume
            FROM lineitem JOIN supplier ON s_suppkey = l_suppkey JOIN orders ON o_orderkey = l_orderkey
                JOIN customer ON c_custkey = o_custkey JOIN nation sn ON sn.n_nationkey = s_nationkey
                JOIN nation cn ON cn.n_nationkey = c_nationkey
            WHERE (sn.n_name = '{a}' AND cn.n_name = '{b}' OR sn.n_name = '{b}' AND cn.n_name = '{a}')
                AND l_shipdate BETWEEN DATE '1995-01-01' AND DATE '1996-12-31') AS shipping
        GROUP BY seller, buyer, shipped ORDER BY seller, buyer, shipped"""


@_query
def _market_share(rng: Random, _: float) -> str:
    nation = rng.choice(list(NATIONS))
    return f"""
        SELECT ordered, sum(CASE WHEN seller = '{nation}' THEN volume ELSE 0 END) / sum(volume) AS share
        FROM (
            SELECT extract(year FROM o_orderdate) AS ordered, {_NET} AS volume, sn.n_name AS seller
            FROM lineitem JOIN part ON p_partkey = l_partkey JOIN supplier ON s_suppkey = l_suppkey
                JOIN orders ON o_orderkey = l_orderkey JOIN customer ON c_custkey = o_custkey
                JOIN nation cn ON cn.n_nationkey = c_nationkey JOIN region ON r_regionkey = cn.n_regionkey
                JOIN nation sn ON sn.n_nationkey = s_nationkey
            WHERE r_name = '{NATIONS[nation]}' AND p_type = '{" ".join(map(rng.choice, TYPES))}'
                AND o_orderdate BETWEEN DATE '1995-01-01' AND DATE '1996-12-31') AS sales
        GROUP BY ordered ORDER BY ordered"""


@_query
def _product_profit(rng: Random, _: float) -> str:
    return f"""
        SELECT n_name, ordered, sum(amount) AS profit FROM (
            SELECT n_name, extract(year FROM o_orderdate) AS ordered,
                {_NET} - ps_supplycost * l_quantity AS amount
            FROM lineitem JOIN part ON p_partkey = l_partkey JOIN supplier ON s_suppkey = l_suppkey
                JOIN partsupp ON ps_partkey = l_partkey AND ps_suppkey = l_suppkey
                JOIN orders ON o_orderkey = l_orderkey JOIN nation ON n_nationkey = s_nationkey
            WHERE p_name LIKE '%{rng.choice(COLORS)}%') AS sales
        GROUP BY n_name, ordered ORDER BY n_name, ordered DESC"""


@_query
def _returned_items(rng: Random, _: float) -> str:
    return f"""
        SELECT c_custkey, c_name, sum({_NET}) AS revenue, c_acctbal, n_name, c_address, c_phone, c_comment
        FROM customer JOIN orders ON o_custkey = c_custkey JOIN lineitem ON l_orderkey = o_orderkey
            JOIN nation ON n_nationkey = c_nationkey
        WHERE {_months("o_orderdate", rng.randint(1, 24), 3)} AND l_returnflag = 'R'
        GROUP BY c_custkey, c_name, c_acctbal, c_phone, n_name, c_address, c_comment
        ORDER BY revenue DESC LIMIT 20"""


@_query
def _important_stock(rng: Random, scale: float) -> str:
    stock = f"""partsupp JOIN supplier ON s_suppkey = ps_suppkey JOIN nation ON n_nationkey = s_nationkey
        WHERE n_name = {_nation(rng)}"""
    return f"""
        SELECT ps_partkey, sum(ps_supplycost * ps_availqty) AS worth FROM {stock} GROUP BY ps_partkey
        HAVING sum(ps_supplycost * ps_availqty)
            > (SELECT sum(ps_supplycost * ps_availqty) * {0.0001 / scale:.4f} FROM {stock})
        ORDER BY worth DESC"""


@_query
def _shipping_modes(rng: Random, _: float) -> str:
    a, b = rng.sample(MODES, 2)
    return f"""
        SELECT l_shipmode, sum(CASE WHEN o_orderpriority IN ('1-URGENT', '2-HIGH') THEN 1 ELSE 0 END) AS high,
            sum(CASE WHEN o_orderpriority NOT IN ('1-URGENT', '2-HIGH') THEN 1 ELSE 0 END) AS low
        FROM orders JOIN lineitem ON l_orderkey = o_orderkey
        WHERE l_shipmode IN ('{a}', '{b}') AND l_commitdate < l_receiptdate AND l_shipdate < l_commitdate
            AND {_year(rng, "l_receiptdate")}
        GROUP BY l_shipmode ORDER BY l_shipmode"""


@_query
def _customer_distribution(rng: Random, _: float) -> str:
    return f"""
        SELECT n_orders, count(*) AS n FROM (
            SELECT c_custkey, count(o_orderkey) AS n_orders FROM customer LEFT JOIN orders
                ON o_custkey = c_custkey AND o_comment NOT LIKE '%{"%".join(map(rng.choice, COMMENT_WORDS))}%'
            GROUP BY c_custkey) AS counted
        GROUP BY n_orders ORDER BY n DESC, n_orders DESC"""


@_query
def _promotion_effect(rng: Random, _: float) -> str:
    return f"""
        SELECT 100 * sum(CASE WHEN p_type LIKE 'PROMO%' THEN {_NET} ELSE 0 END) / sum({_NET}) AS share
        FROM lineitem JOIN part ON p_partkey = l_partkey
        WHERE {_months("l_shipdate", rng.randrange(60), 1)}"""


@_query
def _top_supplier(rng: Random, _: float) -> str:
    return f"""
        WITH sales AS (
            SELECT l_suppkey, sum({_NET}) AS revenue FROM lineitem
            WHERE {_months("l_shipdate", rng.randrange(58), 3)} GROUP BY l_suppkey)
        SELECT s_suppkey, s_name, s_address, s_phone, revenue
        FROM supplier JOIN sales ON l_suppkey = s_suppkey
        WHERE revenue = (SELECT max(revenue) FROM sales) ORDER BY s_suppkey"""


@_query
def _supplier_counts(rng: Random, _: float) -> str:
    return f"""
        SELECT p_brand, p_type, p_size, count(DISTINCT ps_suppkey) AS n
        FROM partsupp JOIN part ON p_partkey = ps_partkey
        WHERE p_brand <> {_brand(rng)} AND p_type NOT LIKE '{" ".join(map(rng.choice, TYPES[:2]))}%'
            AND p_size IN {tuple(rng.sample(range(1, 51), 8))}
            AND ps_suppkey NOT IN (
                SELECT s_suppkey FROM supplier WHERE s_comment LIKE '%Customer%Complaints%')
        GROUP BY p_brand, p_type, p_size ORDER BY n DESC, p_brand, p_type, p_size"""


@_query
def _small_orders(rng: Random, _: float) -> str:
    return f"""
        SELECT sum(l_extendedprice) / 7 AS yearly FROM lineitem JOIN part ON p_partkey = l_partkey
        WHERE p_brand = {_brand(rng)} AND p_container = '{" ".join(map(rng.choice, CONTAINERS))}'
            AND l_quantity < (SELECT 0.2 * avg(l_quantity) FROM lineitem WHERE l_partkey = p_partkey)"""


@_query
def _large_orders(rng: Random, _: float) -> str:
    return f"""
        SELECT c_name, c_custkey, o_orderkey, o_orderdate, o_totalprice, sum(l_quantity) AS quantity
        FROM customer JOIN orders ON o_custkey = c_custkey JOIN lineitem ON l_orderkey = o_orderkey
        WHERE o_orderkey IN (
            SELECT l_orderkey FROM lineitem GROUP BY l_orderkey
            HAVING sum(l_quantity) > {rng.randint(312, 315)})
        GROUP BY c_name, c_custkey, o_orderkey, o_orderdate, o_totalprice
        ORDER BY o_totalprice DESC, o_orderdate LIMIT 100"""


@_query
def _discounted_revenue(rng: Random, _: float) -> str:
    cases = []
    for n, (size, kinds) in enumerate({"SM": "CASE BOX", "MED": "BAG BOX", "LG": "CASE BOX"}.items()):
        containers = tuple(f"{size} {kind}" for kind in (*kinds.split(), "PACK", "PKG"))
        quantity = rng.randint(max(10 * n, 1), 10 * n + 10)
        cases.append(f"""(
            p_partkey = l_partkey AND p_brand = {_brand(rng)} AND p_container IN {containers}
            AND l_quantity BETWEEN {quantity} AND {quantity + 10} AND p_size BETWEEN 1 AND {5 * n + 5}
            AND l_shipmode IN ('AIR', 'AIR REG') AND l_shipinstruct = 'DELIVER IN PERSON')""")
    return f"SELECT sum({_NET}) AS revenue FROM lineitem, part WHERE {' OR '.join(cases)}"


@_query
def _excess_parts(rng: Random, _: float) -> str:
    return f"""
        SELECT s_name, s_address FROM supplier JOIN nation ON n_nationkey = s_nationkey
        WHERE n_name = {_nation(rng)} AND s_suppkey IN (
            SELECT ps_suppkey FROM partsupp
            WHERE ps_partkey IN (SELECT p_partkey FROM part WHERE p_name LIKE '{rng.choice(COLORS)}%')
                AND ps_availqty > (
                    SELECT 0.5 * sum(l_quantity) FROM lineitem
                    WHERE l_partkey = ps_partkey AND l_suppkey = ps_suppkey AND {_year(rng, "l_shipdate")}))
        ORDER BY s_name"""


@_query
def _waiting_orders(rng: Random, _: float) -> str:
    others = "SELECT * FROM lineitem o WHERE o.l_orderkey = l.l_orderkey AND o.l_suppkey <> l.l_suppkey"
    return f"""
        SELECT s_name, count(*) AS n
        FROM lineitem l JOIN supplier ON s_suppkey = l_suppkey JOIN orders ON o_orderkey = l_orderkey
            JOIN nation ON n_nationkey = s_nationkey
        WHERE o_orderstatus = 'F' AND l_receiptdate > l_commitdate AND n_name = {_nation(rng)}
            AND EXISTS ({others}) AND NOT EXISTS ({others} AND o.l_receiptdate > o.l_commitdate)
        GROUP BY s_name ORDER BY n DESC, s_name LIMIT 100"""


@_query
def _sales_opportunity(rng: Random, _: float) -> str:
    chosen = f"substring(c_phone, 1, 2) IN {tuple(map(str, rng.sample(range(10, 35), 7)))}"
    return f"""
        SELECT country, count(*) AS n, sum(c_acctbal) AS balance FROM (
            SELECT substring(c_phone, 1, 2) AS country, c_acctbal FROM customer
            WHERE {chosen} AND NOT EXISTS (SELECT * FROM orders WHERE o_custkey = c_custkey)
                AND c_acctbal > (
                    SELECT avg(c_acctbal) FROM customer WHERE c_acctbal > 0 AND {chosen})) AS idle
        GROUP BY country ORDER BY country"""


def update(rng: Random, scale: float) -> str:
    """Return an update of one row, in equal shares of the line items, the orders and the customers."""
    order, customer = 32 * rng.randint(1, round(187_500 * scale)) - 31, rng.randint(1, round(150_000 * scale))
    return rng.choice(
        [
            f"UPDATE lineitem SET l_quantity = l_quantity + 1 "
            f"WHERE l_orderkey = {order} AND l_linenumber = 1",
            f"UPDATE orders SET o_totalprice = o_totalprice + 1 WHERE o_orderkey = {order}",
            f"UPDATE customer SET c_acctbal = c_acctbal + 1 WHERE c_custkey = {customer}",
        ]
    )
