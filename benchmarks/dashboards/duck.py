"""DuckDB as a peer: its settings, and its spelling of the statements."""

import re
from typing import Any

from benchmarks.dashboards.workload import Statement, for_peers

_SPELLINGS = {
    r'"?public"?\.': "",
    r'(?<!")\bat\b': '"at"',
    r"TO_TIMESTAMP\(('[^']*'), '[^']*'\)": r"TIMESTAMPTZ \1",
    r"TO_CHAR(.*?)'YYYY-MM'": r"strftime\1'%Y-%m'",
    r"#>> \(array\['device', 'os'\]::text\[\]\)": "->>'$.device.os'",
    r"#>> \(array\['value'\]::text\[\]\)": "->>'value'",
    r"\('x' \|\| MD5(\(.*?\))\)::bit\(64\)::bigint": r"(md5_number_lower\1 >> 21)",
    r"within group \(order by [^)]*": r"\g<0>::double",
    r"DECIMAL\(65,0\)": "HUGEINT",
    r"'1 day'\) d ": "INTERVAL '1 day') s (d) ",
    r"ARRAY_AGG\(DISTINCT ([\w.]+)": r"\g<0> ORDER BY \1",
    r"age\(now\(\), c.born\)": "age(now()::timestamp, c.born::timestamp)",
}


def spelled(statement: Statement) -> Statement:
    """Return the equivalent statement for DuckDB."""
    sql = for_peers(statement).sql
    for pattern, replacement in _SPELLINGS.items():
        sql = re.sub(pattern, replacement, sql)
    return Statement(statement.name, sql)


def prepare(duck: Any) -> None:
    """Compress the tables, and sort NULL as PostgreSQL does."""
    duck.execute("SET GLOBAL default_null_order = 'nulls_last_on_asc_first_on_desc'")
    duck.execute("CHECKPOINT")
