"""The 13 queries of the Star Schema Benchmark (O'Neil et al., 2009), with random constants."""

import calendar
from collections.abc import Callable
from random import Random

from benchmarks.joins.words import NATIONS, REGIONS

_KEYS = {
    "dates": "lo_orderdate = d_datekey",
    "part": "lo_partkey = p_partkey",
    "supplier": "lo_suppkey = s_suppkey",
    "customer": "lo_custkey = c_custkey",
}


def _source(*tables: str) -> str:
    return f"FROM lineorder, {', '.join(tables)} WHERE {' AND '.join(_KEYS[each] for each in tables)}"


def _year(rng: Random) -> int:
    return rng.randint(1992, 1997)


def _years(rng: Random, n: int) -> str:
    first = rng.randint(1992, 1999 - n)
    return f"d_year BETWEEN {first} AND {first + n - 1}"


def _category(rng: Random) -> str:
    return f"MFGR#{rng.randint(1, 5)}{rng.randint(1, 5)}"


def _region(rng: Random) -> str:
    return f"'{rng.choice(list(REGIONS))}'"


def _nation(rng: Random) -> str:
    return f"'{rng.choice(list(NATIONS))}'"


def _discounts(rng: Random, period: str, is_range: bool) -> str:
    discount, low = rng.randint(0, 8), rng.randint(1, 41)
    quantity = f"BETWEEN {low} AND {low + 9}" if is_range else f"< {rng.randint(20, 30)}"
    return f"""
        SELECT sum(lo_extendedprice * lo_discount) AS revenue {_source("dates")} AND {period}
            AND lo_discount BETWEEN {discount} AND {discount + 2} AND lo_quantity {quantity}"""


def _brands(rng: Random, parts: str) -> str:
    return f"""
        SELECT sum(lo_revenue) AS revenue, d_year, p_brand1 {_source("dates", "part", "supplier")}
            AND {parts} AND s_region = {_region(rng)}
        GROUP BY d_year, p_brand1 ORDER BY d_year, p_brand1"""


def _brand_range(rng: Random) -> str:
    prefix = f"{_category(rng)}{rng.randint(1, 3)}"
    return f"p_brand1 BETWEEN '{prefix}1' AND '{prefix}8'"


def _trade(level: str, places: str, period: str) -> str:
    return f"""
        SELECT c_{level}, s_{level}, d_year, sum(lo_revenue) AS revenue
        {_source("customer", "supplier", "dates")} AND {places} AND {period}
        GROUP BY c_{level}, s_{level}, d_year ORDER BY d_year, revenue DESC"""


def _cities(rng: Random) -> str:
    nation = rng.choice(list(NATIONS))
    cities = ", ".join(f"'{nation[:9]:9}{n}'" for n in rng.sample(range(10), 2))
    return f"c_city IN ({cities}) AND s_city IN ({cities})"


def _profit(keys: str, filters: str) -> str:
    return f"""
        SELECT d_year, {keys}, sum(lo_revenue - lo_supplycost) AS profit
        {_source("dates", "customer", "supplier", "part")} AND {filters}
        GROUP BY d_year, {keys} ORDER BY d_year, {keys}"""


def _makers(rng: Random) -> str:
    first, second = rng.sample(range(1, 6), 2)
    makers = f"(p_mfgr = 'MFGR#{first}' OR p_mfgr = 'MFGR#{second}')"
    return f"c_region = {_region(rng)} AND s_region = {_region(rng)} AND {makers}"


def _one_category(rng: Random) -> str:
    return f"c_region = {_region(rng)} AND s_nation = {_nation(rng)} AND p_category = '{_category(rng)}'"


QUERIES: dict[str, Callable[[Random], str]] = {
    "1.1": lambda r: _discounts(r, f"d_year = {_year(r)}", is_range=False),
    "1.2": lambda r: _discounts(r, f"d_yearmonthnum = {_year(r)}{r.randint(1, 12):02}", is_range=True),
    "1.3": lambda r: _discounts(
        r, f"d_weeknuminyear = {r.randint(1, 52)} AND d_year = {_year(r)}", is_range=True
    ),
    "2.1": lambda r: _brands(r, f"p_category = '{_category(r)}'"),
    "2.2": lambda r: _brands(r, _brand_range(r)),
    "2.3": lambda r: _brands(r, f"p_brand1 = '{_category(r)}{r.randint(1, 40)}'"),
    "3.1": lambda r: _trade("nation", f"c_region = {_region(r)} AND s_region = {_region(r)}", _years(r, 6)),
    "3.2": lambda r: _trade("city", f"c_nation = {_nation(r)} AND s_nation = {_nation(r)}", _years(r, 6)),
    "3.3": lambda r: _trade("city", _cities(r), _years(r, 6)),
    "3.4": lambda r: _trade(
        "city", _cities(r), f"d_yearmonth = '{calendar.month_abbr[r.randint(1, 12)]}{_year(r)}'"
    ),
    "4.1": lambda r: _profit("c_nation", _makers(r)),
    "4.2": lambda r: _profit("s_nation, p_category", f"{_makers(r)} AND {_years(r, 2)}"),
    "4.3": lambda r: _profit("s_city, p_brand1", f"{_one_category(r)} AND {_years(r, 2)}"),
}


def update(rng: Random, scale: float) -> str:
    """Return an update of one row, in equal shares of the facts and of two dimensions."""
    order, customer, part = (rng.randint(1, round(n * scale)) for n in (187_500, 30_000, 200_000))
    return rng.choice(
        [
            "UPDATE lineorder SET lo_revenue = lo_revenue + 1 "
            f"WHERE lo_orderkey = {32 * order - 31} AND lo_linenumber = 1",
            f"UPDATE customer SET c_region = {_region(rng)} WHERE c_custkey = {customer}",
            f"UPDATE part SET p_category = '{_category(rng)}' WHERE p_partkey = {part}",
        ]
    )
