"""Read the definitions of a publication's tables from the source's catalog."""

from __future__ import annotations

import msgspec
from msgspec import Struct

from crescando.constraints import quoted
from crescando.names import Namespace
from crescando.sql.printer import quoted as literal
from crescando_postgres.follow.driver import Link
from crescando_postgres.follow.problems import FollowError


class Enum(Struct, frozen=True, array_like=True):
    """An enum type, with the OID and the string of each label in sort order."""

    schema: str
    name: str
    labels: tuple[tuple[int, str], ...]


class Base(Struct, frozen=True, array_like=True):
    """The type that remains when domains and arrays are unwrapped, and the number of those arrays."""

    oid: int
    modifier: int
    n_arrays: int
    enum: Enum | None


class Column(Struct, frozen=True, array_like=True):
    """A published column.

    `version` changes with every ``ALTER`` of it. `missing` is its value in rows that are older than it.
    """

    number: int
    name: str
    oid: int
    modifier: int
    type_name: str
    version: str
    missing: str | None
    is_readable: bool
    base: Base


class Table(Struct, frozen=True):
    """A published table.

    Attributes
    ----------
    index : tuple of str
        The columns of the replica identity's index, or else of the primary key.
    membership : str
        Changes when the publication may have omitted changes, or the primary key may have had duplicates.
    files : str
        Changes when the table is rewritten or truncated, or its partitions change.
    leaf_keys : tuple
        The columns by which partitions log their old rows, except with ``REPLICA IDENTITY FULL``.
    """

    oid: int
    schema: str
    name: str
    columns: tuple[Column, ...]
    generated: tuple[str, ...]
    n_attributes: int
    index: tuple[str, ...]
    row_filter: str | None
    membership: str
    files: str
    is_partitioned: bool
    leaf_keys: tuple[tuple[str, ...], ...]
    has_policy: bool
    has_children: bool

    def __str__(self) -> str:
        return f"{self.schema}.{self.name}"

    @property
    def sql(self) -> str:
        """The quoted name."""
        return f"{quoted(self.schema)}.{quoted(self.name)}"

    @property
    def stored_name(self) -> str:
        """The name in the store."""
        return Namespace(schema=self.schema).prefix + self.name

    @property
    def key(self) -> tuple[str, ...]:
        """The primary key in the store."""
        return self.index if {each.name for each in self.columns}.issuperset(self.index) else ()

    def check(self) -> None:
        """Raise unless the table can be copied and followed."""
        if not self.columns:
            raise FollowError(f"table {self} has no published columns; remove it from the publication")
        if not all(each.is_readable for each in self.columns):
            raise FollowError(
                f"the source's user cannot read table {self}; "
                "GRANT it SELECT on the table and USAGE on its schema"
            )
        if self.has_policy:
            raise FollowError(
                f"row security hides rows of table {self} from the source's user; "
                "run ALTER ROLE ... BYPASSRLS, and restrict the rows in the publication"
            )
        if any(each and set(each) != set(self.key) for each in self.leaf_keys):
            raise FollowError(
                f"a partition of table {self} has another replica identity than the table; "
                "give both the same, or set publish_via_partition_root = false"
            )


_INDEX = """ARRAY(
    SELECT a.attname FROM pg_index i, unnest(i.indkey) WITH ORDINALITY k (number, n), pg_attribute a
    WHERE i.indrelid = c.oid AND a.attrelid = c.oid AND a.attnum = k.number AND k.n <= i.indnkeyatts
        AND i.indimmediate AND CASE c.relreplident WHEN 'i' THEN i.indisreplident ELSE i.indisprimary END
    ORDER BY k.n)"""

_BASE = """(
    WITH RECURSIVE chain (type, modifier, n_arrays, depth) AS (
        SELECT a.atttypid, a.atttypmod, 0, 0
        UNION ALL
        SELECT CASE typtype WHEN 'd' THEN typbasetype ELSE typelem END, greatest(modifier, typtypmod),
            n_arrays + (typtype <> 'd')::int, depth + 1
        FROM chain, LATERAL (SELECT * FROM pg_type WHERE oid = type LIMIT 1) t
        WHERE typtype = 'd' OR typoutput = 'array_out'::regproc)
    SELECT json_build_array(type::int8, modifier, n_arrays, (
        SELECT json_build_array(nspname, typname, ARRAY(
            SELECT json_build_array(oid::int8, enumlabel) FROM pg_enum WHERE enumtypid = type
            ORDER BY enumsortorder))
        FROM pg_type t JOIN pg_namespace s ON s.oid = typnamespace WHERE t.oid = type AND typtype = 'e'))
    FROM chain ORDER BY depth DESC LIMIT 1)"""

# SET SCHEMA updates the dependency, so its xmin reveals a table that has left the schema and returned.
_SCHEMA_MEMBERSHIP = """ARRAY(
    SELECT (m.oid, d.xmin) FROM pg_publication_namespace m JOIN pg_depend d ON refobjid = pnnspid
    WHERE pnpubid = p.oid AND classid = 'pg_class'::regclass AND objid = ANY (lineage)
        AND refclassid = 'pg_namespace'::regclass ORDER BY m.oid, objid)"""


def _query(version: int, publication: str) -> str:
    has_filters = version >= 15
    is_listed = "a.attname = ANY (t.attnames)" if has_filters else "true"
    is_sent = is_listed if version >= 18 else f"{is_listed} AND a.attgenerated = ''"
    attributes = "pg_attribute a WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped"
    return f"""
        SELECT json_build_object(
            'oid', c.oid::int8, 'schema', n.nspname, 'name', c.relname, 'n_attributes', c.relnatts,
            'columns', ARRAY(
                SELECT json_build_array(
                    attnum, attname, atttypid::int8, atttypmod, format_type(atttypid, atttypmod),
                    a.xmin::text, array_to_string(attmissingval, ''),
                    (has_column_privilege(c.oid, attnum, 'SELECT') AND has_schema_privilege(n.oid, 'USAGE'))
                        IS TRUE, {_BASE})
                FROM {attributes} AND {is_sent} ORDER BY attnum),
            'generated', ARRAY(SELECT attname FROM {attributes} AND attgenerated <> '' AND NOT ({is_sent})),
            'index', {_INDEX},
            'row_filter', {"t.rowfilter" if has_filters else "NULL"},
            'membership', concat(p.xmin, {_SCHEMA_MEMBERSHIP if has_filters else "NULL"},
                (SELECT oid FROM pg_constraint WHERE conrelid = c.oid AND contype = 'p'),
                ARRAY(SELECT oid FROM pg_publication_rel WHERE prpubid = p.oid AND prrelid = ANY (lineage)
                    ORDER BY 1),
                ARRAY(SELECT xmin FROM pg_inherits WHERE inhrelid = ANY (lineage || tree)
                    ORDER BY inhrelid, inhseqno)),
            'files', ARRAY(SELECT relfilenode FROM pg_class WHERE oid = ANY (tree) ORDER BY 1)::text,
            'is_partitioned', c.relkind = 'p',
            'leaf_keys', ARRAY(
                SELECT DISTINCT to_jsonb({_INDEX}) FROM pg_class c
                WHERE c.oid = ANY (tree[2:]) AND c.relkind = 'r' AND c.relreplident IN ('d', 'i')),
            'has_children', c.relkind = 'r' AND EXISTS (SELECT FROM pg_inherits WHERE inhparent = c.oid),
            'has_policy', row_security_active(c.oid))
        FROM pg_publication p JOIN pg_publication_tables t USING (pubname)
            JOIN pg_namespace n ON n.nspname = t.schemaname
            JOIN pg_class c ON c.relnamespace = n.oid AND c.relname = t.tablename,
            LATERAL (SELECT
                c.oid || ARRAY(SELECT relid::oid FROM pg_partition_ancestors(c.oid)) AS lineage,
                c.oid || ARRAY(SELECT relid::oid FROM pg_partition_tree(c.oid) WHERE c.relkind = 'p') AS tree
                OFFSET 0) family
        WHERE p.pubname = {literal(publication)} ORDER BY c.oid"""


def describe(link: Link, publication: str) -> dict[int, Table]:
    """Return the published tables by OID."""
    # With one snapshot, a publication that is being replaced is not taken for an empty one.
    [[is_complete, tables]] = link.run(f"""
        SELECT (SELECT pubinsert AND pubupdate AND pubdelete AND pubtruncate FROM pg_publication
            WHERE pubname = {literal(publication)}), to_json(ARRAY({_query(link.version, publication)}))""")
    name = quoted(publication)
    if not is_complete:
        raise FollowError(
            f"the source database has no publication {name}; "
            f"run CREATE PUBLICATION {name} FOR TABLE ... there"
        )
    if is_complete != "t":
        raise FollowError(
            f"publication {name} omits some kinds of changes; "
            f"run ALTER PUBLICATION {name} SET (publish = 'insert, update, delete, truncate')"
        )
    return {each.oid: each for each in msgspec.json.decode(tables, type=list[Table])}
