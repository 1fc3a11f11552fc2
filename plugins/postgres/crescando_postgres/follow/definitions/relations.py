"""Read what the source has besides published rows: views, the parents of partitions, keys and policies.

As in `publication`, the query that is polled locks no user table.
"""

from collections.abc import Collection, Iterator, Mapping
from typing import Literal

import msgspec
from msgspec import Struct

from crescando.catalog.constraints import quoted
from crescando.catalog.names import Namespace
from crescando.sql.printer import quoted as literal
from crescando_postgres.follow.connection.driver import Link
from crescando_postgres.follow.definitions.absences import IS_ABSENT, Absence
from crescando_postgres.follow.definitions.publication import IS_REQUIRED, Table
from crescando_postgres.follow.problems import LockedError

KINDS = {"r": "table", "p": "partitioned table", "v": "view", "m": "materialized view", "f": "foreign table"}


class Key(Struct, frozen=True, array_like=True):
    """A primary key, a unique constraint or a foreign key. Its codes are those of ``pg_constraint``."""

    name: str
    kind: Literal["p", "u", "f"]
    columns: tuple[str, ...]
    target: int
    references: tuple[str, ...]
    on_delete: str
    on_update: str
    is_deferrable: bool
    is_deferred: bool
    is_valid: bool


class Relation(Struct, frozen=True):
    """A table or view of any kind, whether it is published or not.

    Attributes
    ----------
    version : str
        Changes with the query of a view.
    numbers : tuple of int
        The numbers of its columns, which survive a rename.
    needs : tuple of int
        The relations that a view reads, or the partitions of a table.
    comments : dict
        By column name; that of the relation itself has an empty one.
    options : tuple of str
        Those of a view, each as ``name=value``.
    identity : str
        The index that is the replica identity, if it is not the primary key's.
    generated : dict
        For each generated column, what changes with its expression.
    bound : str
        Changes with the bound of a partition.
    is_partition : bool
        Whether it is the view that stands for a partition; see `partition_views`.
    has_partitions : bool
        Whether it is a partitioned table, which the `kind` of such a view does not show.
    absence : Absence or None
        Set for an unlogged or foreign table.
    gap : str
        Why the view of a partition or of a parent can have other rows than the source.
    """

    oid: int
    schema: str
    name: str
    kind: str
    version: str = ""
    columns: tuple[str, ...] = ()
    numbers: tuple[int, ...] = ()
    needs: tuple[int, ...] = ()
    keys: tuple[Key, ...] = ()
    has_policy: bool = False
    required: tuple[str, ...] = ()
    comments: dict[str, str] = {}
    options: tuple[str, ...] = ()
    identity: str = ""
    generated: dict[str, str] = {}
    bound: str = ""
    is_default: bool = False
    is_partition: bool = False
    has_partitions: bool = False
    absence: Absence | None = None
    gap: str = ""

    def __hash__(self) -> int:
        return hash((self.oid, self.name))

    def has_option(self, name: str) -> bool:
        """Return whether a Boolean option of a view is on."""
        values = [each.partition("=")[2].lower() for each in self.options if each.startswith(f"{name}=")]
        return any(each == "on" or each[:1] in ("t", "y", "1") for each in values)

    def __str__(self) -> str:
        return f"{self.schema}.{self.name}"

    def has_names_of(self, table: Table) -> bool:
        """Return whether nothing was renamed or dropped since an earlier description of this table."""
        names = dict(zip(self.numbers, self.columns, strict=True))
        has_columns = all(names.get(each.number) == each.name for each in table.columns)
        return self.stored_name == table.stored_name and has_columns

    @property
    def sql(self) -> str:
        """The quoted name."""
        return f"{quoted(self.schema)}.{quoted(self.name)}"

    @property
    def stored_name(self) -> str:
        """The name in the store."""
        return Namespace(schema=self.schema).prefix + self.name


def _names(table: str, numbers: str) -> str:
    return f"""ARRAY(
        SELECT attname FROM unnest({numbers}) WITH ORDINALITY u (number, n)
        JOIN pg_attribute ON attrelid = {table} AND attnum = number ORDER BY n)"""


# A foreign key to a partitioned table has a further row for each partition, which is omitted.
_QUERY = f"""
    SELECT json_build_object(
        'oid', c.oid::int8, 'schema', nspname, 'name', relname, 'kind', relkind,
        'version', coalesce(r.xmin::text, ''), 'has_policy', relrowsecurity,
        'has_partitions', relkind = 'p',
        'absence', CASE WHEN {IS_ABSENT} THEN json_build_array(c.oid::regclass::text, relkind = 'f') END,
        'options', CASE relkind WHEN 'v' THEN coalesce(reloptions, '{{}}') ELSE '{{}}' END,
        'bound', coalesce(hashtextextended(relpartbound::text, 0)::text, ''),
        'is_default', coalesce(relpartbound::text LIKE '%:is\\_default true%', false),
        'required', ARRAY(
            SELECT attname FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND {IS_REQUIRED}
            ORDER BY attnum),
        'comments', (
            SELECT coalesce(json_object_agg(coalesce(attname, ''), description), '{{}}')
            FROM pg_description LEFT JOIN pg_attribute ON attrelid = objoid AND attnum = objsubid
            WHERE objoid = c.oid AND classoid = 'pg_class'::regclass),
        'identity', coalesce((
            SELECT x.relname FROM pg_index JOIN pg_class x ON x.oid = indexrelid
            WHERE indrelid = c.oid AND indisreplident AND NOT indisprimary), ''),
        'generated', (
            SELECT coalesce(json_object_agg(attname, concat(a.xmin, ' ', d.xmin)), '{{}}')
            FROM pg_attribute a JOIN pg_attrdef d ON (adrelid, adnum) = (attrelid, attnum)
            WHERE attrelid = c.oid AND attgenerated <> '' AND NOT attisdropped),
        'columns', ARRAY(
            SELECT attname FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped
            ORDER BY attnum),
        'numbers', ARRAY(
            SELECT attnum FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped
            ORDER BY attnum),
        'needs', ARRAY(
            SELECT refobjid::int8 FROM pg_depend WHERE classid = 'pg_rewrite'::regclass AND objid = r.oid
                AND refclassid = 'pg_class'::regclass AND refobjid <> c.oid
            UNION SELECT inhrelid::int8 FROM pg_inherits
            WHERE inhparent = c.oid AND relkind = 'p' AND NOT inhdetachpending ORDER BY 1),
        'keys', ARRAY(
            SELECT json_build_array(
                conname, contype, {_names("conrelid", "conkey")}, confrelid::int8,
                {_names("confrelid", "confkey")}, confdeltype, confupdtype, condeferrable, condeferred,
                convalidated)
            FROM pg_constraint k WHERE conrelid = c.oid AND contype IN ('p', 'u', 'f') AND NOT EXISTS (
                SELECT FROM pg_constraint o WHERE o.oid = k.conparentid AND o.conrelid = c.oid)
            ORDER BY conname))
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
        LEFT JOIN pg_rewrite r ON ev_class = c.oid AND rulename = '_RETURN'
    WHERE c.oid >= 16384 AND relkind IN ('r', 'p', 'v', 'm', 'f') AND relpersistence <> 't'
        AND nspname <> 'information_schema' AND NOT (relkind = 'v' AND EXISTS (
            SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid
                AND deptype = 'e'))"""


def read_relations(link: Link, oids: Collection[int] | None = None) -> dict[int, Relation]:
    """Return the relations of the source's users, or some of them, by OID."""
    condition = "true" if oids is None else f"c.oid = ANY (ARRAY{sorted(oids)}::oid[])"
    [[found]] = link.run_when_unlocked(f"SELECT to_json(ARRAY({_QUERY} AND {condition} ORDER BY c.oid))")
    return {each.oid: each for each in msgspec.json.decode(found, type=list[Relation])}


def leaves(parent: Relation, relations: Mapping[int, Relation]) -> Iterator[int]:
    """Yield the partitions that hold a table's rows, at any depth."""
    for oid in parent.needs:
        if oid in relations and relations[oid].kind == "p":
            yield from leaves(relations[oid], relations)
        else:
            yield oid


def generation_of(link: Link, table: Relation, column: str) -> tuple[str, str]:
    """Return the expression and the type of a generated column. It briefly locks the table."""
    query = f"""
        SELECT pg_get_expr(adbin, adrelid), format_type(atttypid, atttypmod)
        FROM pg_attribute JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
        WHERE attrelid = {table.oid} AND attname = {literal(column)}"""
    rows = link.run_when_changed(query, retries=False)
    if not rows:
        raise LockedError(f"column {table}.{column} is being changed on the source")
    return rows[0][0], rows[0][1]


def query_of(link: Link, view: Relation) -> tuple[str, str]:
    """Return a view's query and its search path. It briefly locks its tables, or raises `LockedError`.

    All names are qualified, so that the store cannot take a function of the source's users for its own. The
    exception is the schema of ``citext``, if the view has only that extension's functions and operators.
    """
    [[path, query]] = link.run(f"""
        SELECT set_config('search_path', coalesce((
            SELECT min(extnamespace::regnamespace::text)
            FROM pg_rewrite r JOIN pg_depend d ON d.classid = 'pg_rewrite'::regclass AND d.objid = r.oid
                LEFT JOIN pg_depend m ON (m.classid, m.objid, m.deptype) = (d.refclassid, d.refobjid, 'e')
                LEFT JOIN pg_extension e ON e.oid = m.refobjid AND extname = 'citext'
            WHERE ev_class = {view.oid} AND d.refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass)
            HAVING every(e.oid IS NOT NULL)), ''), true), pg_get_viewdef({view.oid})""")
    return query.rstrip(";"), path
