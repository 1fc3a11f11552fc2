"""Read the definitions of a publication's tables from the source's catalog.

The query locks no user table. It therefore avoids ``pg_publication_tables``, ``pg_partition_tree`` and
``pg_get_expr``, which do, and derives the same facts from the catalog's rows.
"""

from collections.abc import Collection

import msgspec
from msgspec import Struct

from crescando.catalog.constraints import quoted
from crescando.catalog.names import Namespace
from crescando.sql.printer import quoted as literal
from crescando_postgres.follow.connection.driver import Link
from crescando_postgres.follow.definitions.absences import IS_ABSENT, Absence, lacking
from crescando_postgres.follow.definitions.equality import IS_INEXACT
from crescando_postgres.follow.definitions.identities import Identity, identities_query
from crescando_postgres.follow.problems import FollowError


class Enum(Struct, frozen=True, array_like=True):
    """An enum type, with the OID and the string of each label in sort order."""

    schema: str
    name: str
    labels: tuple[tuple[int, str], ...]


class Base(Struct, frozen=True, array_like=True):
    """The type that remains when domains and arrays are unwrapped, and the number of those arrays.

    `fields` changes with the attributes of a composite type, and therefore with the strings of its values.
    `parts` changes with the enum labels and attributes inside a composite or range type, at any depth.
    `is_inexact` is set if equal values of such a type can have different strings.
    """

    oid: int
    modifier: int
    n_arrays: int
    enum: Enum | None
    name: str = ""
    fields: str = ""
    parts: str = ""
    is_composite: bool = False
    is_inexact: bool = False


class Collation(Struct, frozen=True, array_like=True):
    """A row of ``pg_collation``, or the like of ``pg_database``. `locale` belongs to providers but libc."""

    sql: str
    provider: str
    collate: str | None
    ctype: str | None
    locale: str | None
    is_deterministic: bool
    has_rules: bool


class Column(Struct, frozen=True, array_like=True):
    """A published column.

    `version` changes with every ``ALTER`` of it. `missing` is its value in rows that are older than it.
    `collation` is None for the default. It `is_required` if no row can be NULL.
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
    collation: Collation | None = None
    is_required: bool = False


class Partition(Struct, frozen=True):
    """A partition whose changes the log has under its own OID, and which is stored in an ancestor.

    `order` has its position of each of the ancestor's columns, or is empty if they are in the same order.
    The other attributes are those of a `Table`.
    """

    oid: int
    qualified_name: str
    stored_name: str
    order: tuple[int, ...]
    links: tuple[tuple[int, int], ...]
    is_default: bool
    has_identity_index: bool


class KeyPart(Struct, frozen=True, array_like=True):
    """A column or an expression of a partition key; see `bounds`.

    Attributes
    ----------
    partitions : tuple of int
        Those whose constraints depend on it, at any depth.
    compared_type : str
        The type of its operator class, if that is the built-in default.
    columns, nodes, functions : tuple of str
        What it consists of. An expression counts with all expressions of its key.
    has_known_collation : bool
        Whether it has no collation, that of its columns, or "C" in code point order.
    is_ordered_by_locale : bool
        Whether its bounds are ranges under a collation, other than "C" in code point order.
    """

    partitions: tuple[int, ...]
    compared_type: str
    columns: tuple[str, ...]
    nodes: tuple[str, ...]
    functions: tuple[str, ...]
    has_known_collation: bool
    is_ordered_by_locale: bool


class OwnGeneration(Struct, frozen=True, array_like=True):
    """A partition that stores an unpublished column with another expression than its ancestor's."""

    column: str
    partition: int
    digest: str


class Table(Struct, frozen=True):
    """A published table.

    Attributes
    ----------
    index : tuple of str
        The columns of the replica identity's index, or else of the primary key.
    filter_oid : int or None
        The row of ``pg_publication_rel`` that has the table's row filter.
    membership : str
        Changes when the publication may have omitted changes, or the primary key may have had duplicates.
    links : tuple of pairs
        For itself, its ancestors and its partitions: the OID, and the transaction that gave it a parent.
    files : tuple of pairs
        For itself and its partitions: the OID, and a number that changes when it is rewritten or truncated.
    leaf_keys : tuple
        The columns by which partitions log their old rows, except with ``REPLICA IDENTITY FULL``.
    collation : Collation
        The default of the database.
    prints_dollars : bool
        Whether the source prints ``money`` as in the locale C.
    generated_collations : tuple of pairs
        The name and the collation of each of the `generated` columns that has another one than the default.
    root : int
        The topmost ancestor of a partition, or else the table itself.
    is_member : bool
        Whether the log has changes under its OID.
    is_covered : bool
        Whether the publication includes a partitioned table itself, and therefore its future partitions.
    is_default : bool
        Whether it or an ancestor is a default partition, whose constraint changes with its siblings.
    has_opaque_bounds : bool
        Whether the store cannot compute the constraint of one of its partitions.
    partitions : tuple of Partition
        Those whose changes it takes, if it is not a member; see `merging`.
    refresh : str
        Set for a materialized view. It changes with each refresh, since even a concurrent one updates the
        view's row of ``pg_class``.
    reads : tuple
        What a materialized view reads at any depth: the OID and the name of a table, and a column or "".
    absent : tuple of Absence
        Its unlogged and foreign partitions, which `links` and `files` omit.
    key_parts : tuple of KeyPart
        Those of a partitioned table, of its ancestors and of its partitions.
    identities : tuple of Identity
        Its own, or those of the partitions whose changes it takes.
    is_secured, has_policy : bool
        Whether it has row-level security, and whether that restricts the source's user.
    """

    oid: int
    schema: str
    name: str
    columns: tuple[Column, ...]
    generated: tuple[str, ...]
    n_attributes: int
    index: tuple[str, ...]
    filter_oid: int | None
    membership: str
    links: tuple[tuple[int, int], ...]
    files: tuple[tuple[int, int], ...]
    is_partitioned: bool
    leaf_keys: tuple[tuple[str, ...], ...]
    has_policy: bool
    has_children: bool
    collation: Collation | None = None
    prints_dollars: bool = True
    has_identity_index: bool = False
    generated_collations: tuple[tuple[str, Collation], ...] = ()
    root: int = 0
    is_member: bool = True
    is_covered: bool = False
    is_default: bool = False
    has_opaque_bounds: bool = False
    partitions: tuple[Partition, ...] = ()
    has_column_list: bool = False
    refresh: str = ""
    is_populated: bool = True
    reads: tuple[tuple[int, str, str], ...] = ()
    absent: tuple[Absence, ...] = ()
    key_parts: tuple[KeyPart, ...] = ()
    own_generations: tuple[OwnGeneration, ...] = ()
    identities: tuple[Identity, ...] = ()
    is_secured: bool = False

    def __str__(self) -> str:
        return f"{self.schema}.{self.name}"

    @property
    def qualified_names(self) -> list[str]:
        """The names by which an option can refer to it: its own, and those of its `partitions`."""
        return [str(self), *(each.qualified_name for each in self.partitions)]

    @property
    def is_materialized(self) -> bool:
        """Whether it is a materialized view."""
        return bool(self.refresh)

    @property
    def is_merged(self) -> bool:
        """Whether it takes the changes that the log has under the OIDs of its partitions."""
        return self.is_partitioned and not self.is_member

    @property
    def is_logged_as_root(self) -> bool:
        """Whether the log has the changes of its partitions under its own OID."""
        return self.is_partitioned and self.is_member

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
        required = {each.name for each in self.columns if each.is_required}
        return self.index if required.issuperset(self.index) else ()

    @property
    def nullable_identity(self) -> str:
        """The problem and the fix if its `index` can have NULLs, which do not identify a row."""
        for each in self.columns:
            if each.name in self.index and not each.is_required:
                return (
                    f"the replica identity of table {self} can be NULL, because the NOT NULL constraint of "
                    f'column "{each.name}" is not validated, so its updates and deletes need a new copy; '
                    "run ALTER TABLE ... VALIDATE CONSTRAINT or REPLICA IDENTITY FULL on the source"
                )
        return ""

    @property
    def gap(self) -> str:
        """Why its copy always lacks rows that its name has on the source, or an empty string."""
        if self.has_children:
            return "lacks the rows of its child tables; read it with ONLY, and add theirs with UNION ALL"
        return lacking(self.absent)

    @property
    def is_readable(self) -> bool:
        """Whether the source's user has the privileges to copy it."""
        return all(each.is_readable for each in self.columns)

    def check(self) -> None:
        """Raise unless the table can be copied and followed."""
        if not self.columns:
            raise FollowError(f"table {self} has no published columns; remove it from the publication")
        if not self.is_readable:
            raise FollowError(
                f"the source's user cannot read table {self}; "
                "GRANT it SELECT on the table and USAGE on its schema"
            )
        if self.has_policy:
            raise FollowError(
                f"row security hides rows of table {self} from the source's user; "
                "run ALTER ROLE ... BYPASSRLS, and restrict the rows in the publication"
            )
        identity = self.index if self.nullable_identity else self.key
        if any(each and set(each) != set(identity) for each in self.leaf_keys):
            raise FollowError(
                f"a partition of table {self} has another replica identity than the table; "
                "give both the same, or set publish_via_partition_root = false"
            )


IS_REQUIRED = """(attnotnull AND NOT EXISTS (
    SELECT FROM pg_constraint
    WHERE conrelid = attrelid AND contype = 'n' AND NOT convalidated AND attnum = ANY (conkey)))"""
"""Whether a column in ``pg_attribute`` has no NULLs. From version 18, its constraint can be NOT VALID."""

_INDEX = """ARRAY(
    SELECT a.attname FROM pg_index i, unnest(i.indkey) WITH ORDINALITY k (number, n), pg_attribute a
    WHERE i.indrelid = c.oid AND a.attrelid = c.oid AND a.attnum = k.number AND k.n <= i.indnkeyatts
        AND i.indimmediate AND i.indisvalid
        AND CASE c.relreplident WHEN 'i' THEN i.indisreplident ELSE i.indisprimary END
    ORDER BY k.n)"""

_PARTS = """(
    WITH RECURSIVE inside (part) AS (
        SELECT type WHERE type >= 16384 AND (SELECT typtype IN ('c', 'r', 'm') FROM pg_type WHERE oid = type)
        UNION
        SELECT next FROM inside JOIN pg_type t ON t.oid = part, LATERAL (
            SELECT unnest(ARRAY[typbasetype, typelem])
            UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0
            UNION ALL SELECT rngsubtype FROM pg_range WHERE part IN (rngtypid, rngmultitypid)) n (next)
        WHERE next >= 16384)
    SELECT coalesce(string_agg(concat(
        ARRAY(SELECT enumlabel FROM pg_enum WHERE enumtypid = part ORDER BY oid),
        ARRAY(SELECT attnum FROM pg_type t JOIN pg_attribute ON attrelid = typrelid
            WHERE t.oid = part AND attnum > 0 AND NOT attisdropped ORDER BY attnum)), '' ORDER BY part), '')
    FROM inside)"""

_BASE = f"""(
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
        FROM pg_type t JOIN pg_namespace s ON s.oid = typnamespace WHERE t.oid = type AND typtype = 'e'),
        (SELECT typname FROM pg_type WHERE oid = type), (
        SELECT coalesce(string_agg(f.attnum::text, ',' ORDER BY f.attnum), '')
        FROM pg_type t JOIN pg_attribute f ON f.attrelid = typrelid
        WHERE t.oid = type AND f.attnum > 0 AND NOT f.attisdropped), {_PARTS},
        (SELECT typtype = 'c' FROM pg_type WHERE oid = type), {IS_INEXACT})
    FROM chain ORDER BY depth DESC LIMIT 1)"""

# The columns of both catalogs vary between versions.
_COLLATION = """(
    SELECT json_build_array(
        k.oid::regcollation::text, collprovider, collcollate, collctype,
        coalesce(j ->> 'colllocale', j ->> 'colliculocale', collcollate), collisdeterministic,
        j ->> 'collicurules' IS NOT NULL)
    FROM pg_collation k, to_jsonb(k) j WHERE k.oid = attcollation AND attcollation NOT IN (0, 100))"""

_DEFAULT_COLLATION = """(
    SELECT json_build_array(
        '"default"', coalesce(j ->> 'datlocprovider', 'c'), datcollate, datctype,
        coalesce(j ->> 'datlocale', j ->> 'daticulocale'), true, j ->> 'daticurules' IS NOT NULL)
    FROM pg_database d, to_jsonb(d) j WHERE datname = current_database())"""

# SET SCHEMA updates the dependency, so its xmin reveals a table that has left the schema and returned.
_SCHEMA_MEMBERSHIP = """ARRAY(
    SELECT (m.oid, d.xmin) FROM pg_publication_namespace m JOIN pg_depend d ON refobjid = pnnspid
    WHERE pnpubid = p.oid AND classid = 'pg_class'::regclass AND objid = ANY (lineage)
        AND refclassid = 'pg_namespace'::regclass ORDER BY m.oid, objid)"""

# The relation c, followed by its ancestors or its partitions. OFFSET 0 keeps each step an index lookup.
_LINEAGE = """ARRAY(
    WITH RECURSIVE up (relid) AS (
        SELECT c.oid UNION ALL
        SELECT inhparent FROM up, LATERAL (SELECT * FROM pg_inherits WHERE inhrelid = relid OFFSET 0) i
        WHERE c.relispartition AND NOT inhdetachpending)
    SELECT relid FROM up)"""

_DOWN = f"""
    WITH RECURSIVE down (relid, kind, is_absent) AS (
        SELECT c.oid, c.relkind, false UNION ALL
        SELECT inhrelid, relkind, {IS_ABSENT}
        FROM down, LATERAL (SELECT * FROM pg_inherits WHERE inhparent = relid OFFSET 0) i,
            LATERAL (SELECT relkind, relpersistence FROM pg_class WHERE oid = inhrelid OFFSET 0) child
        WHERE kind = 'p' AND NOT inhdetachpending)"""

_TREE = f"ARRAY({_DOWN} SELECT relid FROM down WHERE NOT is_absent)"

_ABSENT = f"""ARRAY({_DOWN}
    SELECT json_build_array(relid::regclass::text, kind = 'f') FROM down WHERE is_absent ORDER BY relid)"""

_FIRST_USER_OID = 16384

# A reference to a whole row has no dependencies on columns, so it counts for all columns of all tables.
_READS = f"""ARRAY(
    WITH RECURSIVE used (relid, name) AS (
        SELECT c.oid, ''::name WHERE c.relkind = 'm'
        UNION
        SELECT next.* FROM used, LATERAL (
            SELECT refobjid, coalesce(attname, '')
            FROM pg_rewrite w JOIN pg_depend ON classid = 'pg_rewrite'::regclass AND objid = w.oid
                LEFT JOIN pg_attribute ON attrelid = refobjid AND attnum > 0 AND NOT attisdropped
                    AND (attnum = refobjsubid OR ev_action::text LIKE '%:varattno 0 %')
            WHERE ev_class = used.relid AND rulename = '_RETURN' AND refclassid = 'pg_class'::regclass
            UNION ALL
            SELECT inhrelid, used.name FROM pg_inherits WHERE inhparent = used.relid) next)
    SELECT json_build_array(oid::int8, oid::regclass::text, used.name)
    FROM used JOIN pg_class ON oid = used.relid
    WHERE relkind IN ('r', 'f', 'S') OR oid < {_FIRST_USER_OID} ORDER BY oid, used.name)"""

HASHED_FORMS = {
    "int2": "{}::bigint",
    "int4": "{}::bigint",
    "int8": "{}::bigint",
    "text": "{}::text",
    "bpchar": "{}::text",
    "bytea": "{}",
    "uuid": "decode(replace({}::text, '-', ''), 'hex')",
    "date": "({} - date '2000-01-01')::bigint",
    "timestamp": "((extract(epoch FROM {}) - 946684800) * 1000000)::bigint",
    "timestamptz": "((extract(epoch FROM {}) - 946684800) * 1000000)::bigint",
}
"""By the type of a hash partition key, an expression for the integer, string or bytes that are hashed."""

HAS_OPAQUE_KEY = f"""(
    EXISTS (SELECT FROM unnest(partclass::oid[]) class WHERE class >= {_FIRST_USER_OID})
    OR EXISTS (
        SELECT FROM unnest(partattrs::int2[], partcollation::oid[]) k (number, own)
        WHERE own NOT IN (0, 100, 950) AND own IS DISTINCT FROM (
            SELECT attcollation FROM pg_attribute WHERE attrelid = partrelid AND attnum = number))
    OR coalesce(partexprs::text ~ ':(funcid|opno) [0-9]{{5}}', false)
    OR partstrat = 'h' AND (
        partexprs IS NOT NULL
        OR EXISTS (SELECT FROM pg_collation WHERE oid = ANY (partcollation) AND NOT collisdeterministic)
        OR EXISTS (
            SELECT FROM pg_opclass o JOIN pg_type t ON t.oid = opcintype
            WHERE o.oid = ANY (partclass) AND (
                typname <> ALL ('{{{",".join(HASHED_FORMS)}}}')
                OR typcategory = 'S' AND getdatabaseencoding() NOT IN ('UTF8', 'SQL_ASCII')))))"""
"""Whether a row of ``pg_partitioned_table`` needs a function or a COLLATE clause that the store lacks."""

# The collation 950 is "C". A reference to a whole row has the number 0, and so an empty name.
_KEY_PARTS = f"""ARRAY(
    SELECT json_build_array(
        (SELECT ARRAY(SELECT unnest(({_TREE})[2:])::int8 ORDER BY 1) FROM pg_class c WHERE oid = partrelid),
        coalesce((
            SELECT typname FROM pg_opclass o JOIN pg_type t ON t.oid = opcintype
            WHERE o.oid = class AND opcdefault AND class < {_FIRST_USER_OID}), ''),
        names,
        ARRAY(SELECT m[1] FROM regexp_matches(expressions, '[{{]([A-Z]+)', 'g') m),
        ARRAY(
            SELECT (SELECT CASE WHEN oid < {_FIRST_USER_OID} THEN prosrc ELSE '' END
                FROM pg_proc WHERE oid = m[1]::oid)
            FROM regexp_matches(expressions, 'funcid ([0-9]+)', 'g') m),
        own = 0 OR own = ALL (collations) OR is_plain AND NOT EXISTS (
            SELECT FROM pg_collation WHERE oid = ANY (collations) AND NOT collisdeterministic),
        partstrat = 'r' AND own <> 0 AND NOT is_plain)
    FROM pg_partitioned_table,
        unnest(partattrs::int2[], partclass::oid[], partcollation::oid[])
            WITH ORDINALITY k (number, class, own, place),
        LATERAL (
            SELECT CASE number WHEN 0 THEN partexprs::text END AS expressions,
                own = 950 AND getdatabaseencoding() IN ('UTF8', 'LATIN1', 'SQL_ASCII') AS is_plain) part,
        LATERAL (
            SELECT coalesce(array_agg(DISTINCT coalesce(attname, '')), '{{}}') AS names,
                array_remove(coalesce(array_agg(coalesce(attcollation, 0)), '{{}}'), 0::oid) AS collations
            FROM (
                SELECT number WHERE number <> 0 UNION ALL
                SELECT m[1]::int2 FROM regexp_matches(expressions, ':varattno ([0-9]+)', 'g') m) u (used)
                LEFT JOIN pg_attribute ON attrelid = partrelid AND attnum = used) inputs
    WHERE c.relkind = 'p' AND partrelid = ANY (lineage || tree) ORDER BY partrelid, place)"""


def _generation(table: str) -> str:
    """Return a digest of the expression of a table's column a.attname, whatever the numbers of its inputs."""
    return f"""coalesce((
        SELECT hashtextextended(concat(
            regexp_replace(adbin::text, ':(location|varattno|varattnosyn) -?[0-9]+', '', 'g'),
            ARRAY(
                SELECT (SELECT attname FROM pg_attribute WHERE attrelid = adrelid AND attnum = m[1]::int2)
                FROM regexp_matches(adbin::text, ':varattno (-?[0-9]+)', 'g') m)), 0)::text
        FROM pg_attribute g JOIN pg_attrdef ON (adrelid, adnum) = (g.attrelid, g.attnum)
        WHERE g.attrelid = {table} AND g.attname = a.attname AND g.attgenerated <> ''), '')"""


def _members(schemas: str, chosen: str, via_root: str = "p.pubviaroot") -> str:
    """Return a query for the OIDs under which the publication p, with these schemas, sends changes.

    It may omit the relations c for which the condition ``chosen`` is false.
    """
    is_publishable = f"relkind IN ('r', 'p') AND relpersistence = 'p' AND oid >= {_FIRST_USER_OID}"
    # From version 19, a row can exclude a table, with its partitions, from a publication of all tables.
    listed = "SELECT prrelid FROM pg_publication_rel l WHERE prpubid = p.oid"
    is_exception = "coalesce((to_jsonb(l) ->> 'prexcept')::bool, false)"
    return f"""
        WITH named AS (
            SELECT oid, relkind, relispartition FROM pg_class
            WHERE oid IN ({listed} AND NOT {is_exception})
            UNION
            SELECT oid, relkind, relispartition FROM pg_class
            WHERE relnamespace = ANY ({schemas}) AND {is_publishable})
        SELECT oid FROM pg_class c WHERE p.puballtables AND {is_publishable}
            AND NOT EXISTS ({listed} AND {is_exception} AND prrelid = ANY ({_LINEAGE}))
            AND CASE WHEN {via_root} THEN NOT relispartition ELSE relkind = 'r' END
        UNION
        SELECT oid FROM named c WHERE {via_root} AND NOT ({_LINEAGE})[2:] && ARRAY(
            SELECT oid FROM named WHERE relkind = 'p')
        UNION
        SELECT leaf FROM named c, unnest({_TREE}) leaf
        WHERE NOT {via_root} AND (c.relkind = 'p' OR {chosen})
            AND (SELECT relkind FROM pg_class WHERE oid = leaf) <> 'p'"""


def _query(version: int, publications: str, oids: Collection[int] | None = None) -> str:
    chosen = "true" if oids is None else f"c.oid = ANY (ARRAY{sorted(oids)}::oid[])"
    has_filters = version >= 15
    schemas, is_sent = "ARRAY[]::oid[]", "a.attgenerated = ''"
    if has_filters:
        schemas = "ARRAY(SELECT pnnspid FROM pg_publication_namespace WHERE pnpubid = p.oid)"
        if version >= 18:
            is_sent = "a.attgenerated IN ('', p.pubgencols)"
        is_sent = f"coalesce(a.attnum = ANY (r.prattrs), {is_sent})"
    attributes = "pg_attribute a WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped"
    return f"""
        SELECT json_build_object(
            'oid', c.oid::int8, 'schema', n.nspname, 'name', c.relname, 'n_attributes', c.relnatts,
            'columns', ARRAY(
                SELECT json_build_array(
                    attnum, attname, atttypid::int8, atttypmod, format_type(atttypid, atttypmod),
                    a.xmin::text, array_to_string(attmissingval, ''),
                    (has_column_privilege(c.oid, attnum, 'SELECT') AND has_schema_privilege(n.oid, 'USAGE'))
                        IS NOT FALSE, {_BASE}, {_COLLATION}, {IS_REQUIRED})
                FROM {attributes} AND {is_sent} ORDER BY attnum),
            'generated', ARRAY(SELECT attname FROM {attributes} AND attgenerated <> '' AND NOT ({is_sent})),
            'generated_collations', ARRAY(
                SELECT json_build_array(attname, {_COLLATION})
                FROM {attributes} AND attgenerated <> '' AND NOT ({is_sent})
                    AND attcollation NOT IN (0, 100)),
            'index', {_INDEX},
            'filter_oid', {"CASE WHEN r.prqual IS NOT NULL THEN r.oid::int8 END" if has_filters else "NULL"},
            'membership', concat(p.xmin, {_SCHEMA_MEMBERSHIP if has_filters else "NULL"},
                (SELECT oid FROM pg_constraint WHERE conrelid = c.oid AND contype = 'p'),
                ARRAY(SELECT oid FROM pg_publication_rel WHERE prpubid = p.oid AND prrelid = ANY (lineage)
                    ORDER BY 1)),
            'links', ARRAY(
                SELECT json_build_array(inhrelid::int8, xmin::text::int8) FROM pg_inherits
                WHERE inhrelid = ANY (lineage || tree) ORDER BY inhrelid, inhseqno),
            'files', ARRAY(
                SELECT json_build_array(oid::int8, relfilenode::int8) FROM pg_class WHERE oid = ANY (tree)
                ORDER BY oid),
            'is_partitioned', c.relkind = 'p',
            'leaf_keys', ARRAY(
                SELECT DISTINCT to_jsonb({_INDEX}) FROM pg_class c
                WHERE c.oid = ANY (tree[2:]) AND c.relkind = 'r' AND c.relreplident IN ('d', 'i')),
            'has_children', c.relkind = 'r' AND EXISTS (SELECT FROM pg_inherits WHERE inhparent = c.oid),
            'collation', {_DEFAULT_COLLATION},
            'prints_dollars', '-1234.5'::numeric::money::text = '-$1,234.50',
            'absent', {_ABSENT}, 'key_parts', {_KEY_PARTS},
            'own_generations', ARRAY(
                SELECT json_build_array(attname, leaf::int8, {_generation("leaf")})
                FROM unnest(tree[2:]) leaf, {attributes} AND attgenerated = 's' AND NOT ({is_sent})
                    AND c.relkind = 'p' AND (SELECT relkind FROM pg_class WHERE oid = leaf) = 'r'
                    AND {_generation("leaf")} <> {_generation("c.oid")}
                ORDER BY attnum, leaf),
            'identities', CASE WHEN c.oid = ANY (members) THEN (
                SELECT {identities_query(version, _INDEX)}
                FROM (SELECT) one LEFT JOIN pg_publication_rel r ON r.prpubid = p.oid AND r.prrelid = c.oid)
                ELSE '{{}}' END,
            'root', lineage[cardinality(lineage)]::int8,
            'has_identity_index', c.relreplident = 'i',
            'is_member', c.oid = ANY (members),
            'is_covered', c.relkind = 'p' AND c.oid = ANY (roots),
            'is_default', c.relispartition AND EXISTS (
                SELECT FROM pg_partitioned_table WHERE partdefid = ANY (lineage)),
            'has_opaque_bounds', c.relkind = 'p' AND EXISTS (
                SELECT FROM pg_partitioned_table
                WHERE partrelid = ANY (lineage || tree) AND {HAS_OPAQUE_KEY}),
            'has_column_list', {"r.prattrs IS NOT NULL" if has_filters else "false"},
            'refresh', CASE c.relkind WHEN 'm' THEN c.xmin::text ELSE '' END,
            'is_populated', c.relispopulated, 'reads', {_READS},
            'is_secured', c.relrowsecurity, 'has_policy', row_security_active(c.oid))
        FROM ({publications}) p
            CROSS JOIN LATERAL (
                SELECT ARRAY({_members(schemas, chosen)}) AS members,
                    ARRAY({_members(schemas, chosen, "true")}) AS roots
                OFFSET 0) published
            CROSS JOIN LATERAL (
                SELECT unnest(members) UNION
                SELECT oid FROM pg_class WHERE relkind = 'p' AND relpersistence <> 't' AND NOT p.pubviaroot
                UNION SELECT oid FROM pg_class WHERE relkind = 'm') described (relid)
            JOIN pg_class c ON c.oid = described.relid JOIN pg_namespace n ON n.oid = c.relnamespace
            LEFT JOIN pg_publication_rel r
                ON r.prpubid = p.oid AND r.prrelid = c.oid AND c.relnamespace <> ALL ({schemas}),
            LATERAL (SELECT {_LINEAGE} AS lineage, {_TREE} AS tree OFFSET 0) family
        WHERE {chosen} ORDER BY c.oid"""


def read_domains(link: Link) -> list[tuple[str, str, Base]]:
    """Return the schema, the name and the base type of each of the users' domains."""
    [[found]] = link.run(f"""
        SELECT to_json(ARRAY(
            SELECT json_build_array(n.nspname, d.typname, {_BASE})
            FROM pg_type d JOIN pg_namespace n ON n.oid = d.typnamespace,
                LATERAL (SELECT d.oid AS atttypid, -1 AS atttypmod) a
            WHERE d.typtype = 'd' AND d.oid >= {_FIRST_USER_OID} ORDER BY d.oid))""")
    return msgspec.json.decode(found, type=list[tuple[str, str, Base]])


def _row_of(publication: str) -> str:
    return f"SELECT xmin, * FROM pg_publication WHERE pubname = {literal(publication)}"


def _is_complete(publication: str) -> str:
    return f"(SELECT pubinsert AND pubupdate AND pubdelete AND pubtruncate FROM ({_row_of(publication)}) p)"


def _problem(publication: str, is_complete: str) -> str:
    name = quoted(publication)
    if not is_complete:
        return (
            f"the source database has no publication {name}; "
            f"run CREATE PUBLICATION {name} there, with the SQL that --check prints"
        )
    if is_complete != "t":
        return (
            f"publication {name} omits some kinds of changes; once --check finds all replica identities "
            f"usable, run ALTER PUBLICATION {name} SET (publish = 'insert, update, delete, truncate')"
        )
    return ""


def publication_problem(link: Link, publication: str) -> str:
    """Return why `read_definitions` refuses a publication, or an empty string."""
    return _problem(publication, link.run(f"SELECT {_is_complete(publication)}")[0][0])


def read_definitions(link: Link, publication: str, oids: Collection[int] | None = None) -> list[Table]:
    """Return the members of a publication and the other relations that can be stored for it, or some."""
    # With one snapshot, a publication that is being replaced is not taken for an empty one.
    query = _query(link.version, _row_of(publication), oids)
    [[is_complete, tables]] = link.run_when_unlocked(
        f"SELECT {_is_complete(publication)}, to_json(ARRAY({query}))"
    )
    if problem := _problem(publication, is_complete):
        raise FollowError(problem)
    return msgspec.json.decode(tables, type=list[Table])


def read_assumed(link: Link, publication: str | None, *, has_generated: bool = False) -> list[Table]:
    """Like `read_definitions`, as if the publication had all kinds of changes.

    None stands for a publication of all tables, with their stored generated columns if it ``has_generated``.
    """
    of_all_tables = f"""
        SELECT 0::oid AS oid, 0 AS xmin, true AS puballtables, false AS pubviaroot,
            '{"s" if has_generated else "n"}'::"char" AS pubgencols"""
    query = _query(link.version, of_all_tables if publication is None else _row_of(publication))
    [[tables]] = link.run_when_unlocked(f"SELECT to_json(ARRAY({query}))")
    return msgspec.json.decode(tables, type=list[Table])
