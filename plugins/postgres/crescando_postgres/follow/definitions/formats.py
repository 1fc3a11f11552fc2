"""Read the symbols and names of the source's locale from its own ``to_char``."""

from collections.abc import Mapping

import msgspec

from crescando.catalog.datatypes.formats import Formats
from crescando.sql.printer import quoted as literal
from crescando_postgres.follow.connection.driver import Link

# The year 2023 began on a Sunday.
_QUERY = """
    SELECT json_build_object(
        'currency', left(to_char(1, 'FML9'), -1),
        'point', btrim(to_char(1.1, 'FM9D9'), '1'),
        'separator', split_part(to_char(1122.2, 'FM9G999D9'), '1', 2),
        'lone_separator', split_part(to_char(1122, 'FM9G999'), '1', 2),
        'names', ARRAY(
            SELECT json_build_array(key, array_agg(to_char(day, 'TM' || key) ORDER BY day))
            FROM unnest('{MONTH,Month,month,MON,Mon,mon,DAY,Day,day,DY,Dy,dy}'::text[])
                    WITH ORDINALITY k (key, n),
                generate_series(
                    timestamp '2023-01-01',
                    CASE WHEN n <= 6 THEN timestamp '2023-12-01' ELSE '2023-01-07' END,
                    CASE WHEN n <= 6 THEN interval '1 month' ELSE '1 day' END) day
            GROUP BY n, key
            HAVING bool_or(to_char(day, 'TM' || key) <> to_char(day, 'FM' || key)) ORDER BY n))
"""


def read_formats(link: Link, locales: Mapping[str, str]) -> Formats:
    """Return the formats under some settings, such as ``lc_time``."""
    settings = ", ".join(f"set_config({literal(x)}, {literal(y)}, true)" for x, y in locales.items())
    [[found]] = link.run(f"SELECT {settings}; {_QUERY}")
    return msgspec.json.decode(found, type=Formats)
