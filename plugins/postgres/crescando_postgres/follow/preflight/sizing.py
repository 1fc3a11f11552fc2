"""Estimate the memory of a table from a sample of its pages, by the encodings of the store's columns.

The source's statistics would not do: they can be missing or old, ignore row filters, and have the compressed
lengths of long values.
"""

from crescando.catalog.constraints import quoted
from crescando_postgres.follow.connection.driver import Link
from crescando_postgres.follow.copying.snapshot import rows_query
from crescando_postgres.follow.definitions.publication import Column, Table
from crescando_postgres.follow.problems import LockedError, SourceError
from crescando_postgres.follow.schema.mapping import built_in

SAMPLE_BYTES = 2 << 20
"""The sample has about this much of a table's pages, and a few times as much of its long values."""

_LONG_VALUES_FACTOR = 4
_KEY_BYTES, _DICTIONARY_BYTES = 3, 10
"""The overhead for each row of a table with a key, and for each distinct string."""

_FIXED_BYTES = {"bool": 1, "float4": 4, "float8": 8, "time": 8}
_INTEGER_DIGITS = 18


def estimate_bytes(link: Link, table: Table) -> int | None:
    """Return None if the table is locked or cannot be read. Each query briefly locks it for reading."""
    try:
        return _estimate(link, table)
    except LockedError, SourceError:
        return None


def _estimate(link: Link, table: Table) -> int:
    [[heap, total, has_ctid]] = link.run_when_unlocked(f"""
        SELECT coalesce(sum(pg_relation_size(oid)), 0), sum(pg_table_size(oid)),
            has_table_privilege({table.oid}, 'SELECT')
        FROM unnest(ARRAY{[oid for oid, _ in table.files]}::oid[]) oid""")
    if not int(heap):
        return 0
    page_share = min(1.0, SAMPLE_BYTES / int(heap))
    share = min(page_share, _LONG_VALUES_FACTOR * SAMPLE_BYTES / int(total))
    page = "tableoid::int8 * 1e6 + (ctid::text::point)[0]" if has_ctid == "t" else "random()"
    outputs = [f"{page} AS page", *(f"{quoted(x.name)} AS c{x.number}" for x in table.columns)]
    rows = rows_query(link, table, ", ".join(outputs), sampling=f"TABLESAMPLE SYSTEM ({100 * page_share})")
    [[n_rows, *columns]] = link.run_when_unlocked(f"""
        WITH pages AS MATERIALIZED ({rows}),
            sample AS MATERIALIZED (SELECT * FROM pages WHERE random() < {share / page_share})
        SELECT n_rows, {", ".join(_column_bytes(each, share) for each in table.columns)}
        FROM (SELECT count(*) / {page_share}::float8 AS n_rows FROM pages) counted""")
    key_bytes = float(n_rows) * _KEY_BYTES if table.key else 0
    return round(key_bytes + sum(float(each) for each in columns))


def _column_bytes(column: Column, share: float) -> str:
    """Return an expression for the bytes of a column in ``n_rows`` rows."""
    kind, value = built_in(column.base), f"c{column.number}"
    if column.base.n_arrays or kind is None:
        return _string_bytes(value, share)
    if column.base.name in _FIXED_BYTES:
        return f"n_rows * {_FIXED_BYTES[column.base.name]}"
    match column.base.name:
        case "int2" | "int4" | "int8":
            return _integer_bytes(f"{value}::numeric")
        case "numeric" if 0 < kind.length <= _INTEGER_DIGITS:
            return _integer_bytes(f"{value} * 1e{kind.scale}")
        case "date":
            return _integer_bytes(f"extract(epoch FROM {value}) / 86400")
        case "timestamp" | "timestamptz":
            return _integer_bytes(f"extract(epoch FROM {value})")
    return _string_bytes(value, share, is_binary=column.base.name == "bytea")


def _integer_bytes(number: str) -> str:
    """Numbers are offsets from a base. Only a timestamp has a fraction, and then counts in microseconds."""
    return f"""n_rows * (
        SELECT CASE WHEN span >= 2 ^ 32 THEN 8 WHEN span >= 2 ^ 16 THEN 4 WHEN span >= 2 ^ 8 THEN 2 ELSE 1 END
        FROM (
            SELECT (max(x) - min(x)) * CASE WHEN every(x = trunc(x)) THEN 1 ELSE 1e6 END AS span
            FROM (SELECT {number} AS x FROM sample) numbers) spans)"""


def _string_bytes(value: str, share: float, *, is_binary: bool = False) -> str:
    """Strings are codes and a dictionary.

    The number of values that the sample lacks follows from those that it has on one page and on two (Chao's
    estimator for sampling without replacement). Pages are counted because equal values are often adjacent.
    """
    string = f'concat({value}) COLLATE "C"'
    unseen = f"once ^ 2 / greatest(2 * twice + once * {share / (1 - share)}, 1e-9)" if share < 1 else "0"
    return f"""(
        SELECT seen_bytes + unseen * rare_bytes
            + n_rows * CASE WHEN seen + unseen > 32768 THEN 4 WHEN seen + unseen > 256 THEN 2 ELSE 1 END
        FROM (
            SELECT count(*) AS seen, coalesce(sum(n_bytes), 0) AS seen_bytes,
                count(*) FILTER (WHERE n_pages = 1) AS once, count(*) FILTER (WHERE n_pages = 2) AS twice,
                coalesce(avg(n_bytes) FILTER (WHERE n_pages = 1), 0) AS rare_bytes
            FROM (
                SELECT count(DISTINCT page) AS n_pages,
                    max(octet_length({value if is_binary else string})) + {_DICTIONARY_BYTES} AS n_bytes
                FROM sample GROUP BY hashtextextended({string}, 0)) strings) counts,
            LATERAL (SELECT {unseen} AS unseen) estimated)"""
