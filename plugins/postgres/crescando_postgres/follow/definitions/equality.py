"""Find the composite and range types whose equal values can have different strings, as 1.0 and 1.00 do."""

from crescando.sql.postgres.meanings import SPELLED_FREELY
from crescando.sql.printer import quoted as literal

IS_INEXACT = f"""EXISTS (
    WITH RECURSIVE inside (part, size, collation_oid) AS (
        SELECT type, -1, 0::oid FROM pg_type WHERE oid = type AND typtype IN ('c', 'r', 'm')
        UNION
        SELECT n.* FROM inside JOIN pg_type t ON t.oid = part, LATERAL (
            SELECT typbasetype, greatest(size, typtypmod), collation_oid WHERE typtype = 'd'
            UNION ALL SELECT typelem, size, collation_oid WHERE typoutput = 'array_out'::regproc
            UNION ALL SELECT atttypid, atttypmod, attcollation FROM pg_attribute
            WHERE attrelid = typrelid AND attnum > 0
            UNION ALL SELECT rngsubtype, -1, rngcollation FROM pg_range
            WHERE part IN (rngtypid, rngmultitypid)) n)
    SELECT FROM inside JOIN pg_type t ON t.oid = part LEFT JOIN pg_collation k ON k.oid = collation_oid
    WHERE NOT collisdeterministic
        OR CASE WHEN typname IN ('numeric', 'bpchar') THEN size < 0
            ELSE typname IN ({", ".join(map(literal, sorted(SPELLED_FREELY)))}) END)"""
"""A condition on the column ``type``. A declared scale or length gives all equal values one string."""
