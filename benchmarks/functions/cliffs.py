"""Everyday statements that are slow unless the engine has a way for their kind."""

CLIFFS = {
    "`EXISTS` with an equality and an inequality": (
        "SELECT count(*) FROM hits a "
        "WHERE EXISTS (SELECT 1 FROM hits b WHERE b.shop = a.shop AND b.clerk <> a.clerk)"
    ),
    "`width_bucket` of a numeric": "SELECT width_bucket(total, 0, 3000, 30), count(*) FROM hits GROUP BY 1",
    "`ln` of a numeric": "SELECT avg(ln(total)) FROM hits",
    "`to_char` to the minute": (
        "SELECT to_char(seen, 'YYYY-MM-DD HH24:MI'), count(*) FROM hits "
        "GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 10"
    ),
    "`count(DISTINCT (a, b))`": "SELECT count(DISTINCT (clerk, width)) FROM hits",
    "Ninety sums of a column plus a constant": (
        f"SELECT {', '.join(f'sum(width + {n})' for n in range(90))} FROM hits"
    ),
    "`count(*)` without a filter": "SELECT count(*) FROM hits",
    "`min` and `max` without a filter": "SELECT min(seen), max(seen), min(width), max(total) FROM hits",
    "`min` and `max` of 700,000 strings": "SELECT shop, min(url), max(url) FROM hits GROUP BY 1",
    "The first ten of 700,000 strings": "SELECT id, url FROM hits ORDER BY url, id LIMIT 10",
    "`length` of 700,000 strings": "SELECT shop, avg(length(url)) FROM hits GROUP BY 1",
    "`regexp_replace` of 700,000 strings": (
        r"SELECT regexp_replace(url, '^https?://(?:www\.)?([^/]+)/.*$', '\1'), count(*) FROM hits GROUP BY 1"
    ),
    "Groups of a wide integer and expressions of it": (
        "SELECT address, address - 1, address - 2, address - 3, count(*) FROM hits "
        "GROUP BY 1, 2, 3, 4 ORDER BY 5 DESC, 1 LIMIT 10"
    ),
    "The top ten of three million groups": (
        "SELECT watch, count(*), sum(width) FROM hits GROUP BY 1 ORDER BY 3 DESC, 1 LIMIT 10"
    ),
    "`LIKE '%word%'` on long strings": "SELECT count(*) FROM hits WHERE url LIKE '%google%'",
}

FOR_DUCKDB = {
    "width_bucket(total, 0, 3000, 30)": "least(floor(total / 100) + 1, 31)",
    "to_char(seen, 'YYYY-MM-DD HH24:MI')": "strftime(seen, '%Y-%m-%d %H:%M')",
}
"""The spelling of what DuckDB lacks."""
