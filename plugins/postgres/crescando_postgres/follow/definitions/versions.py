"""The query that finds which objects of the source have changed.

Every change of a catalog removes a row, or writes one with a new ``xmin``. The version of an object is
therefore a sum of hashes over its rows. Built-in and temporary objects are omitted.
"""

from collections.abc import Mapping
from typing import Literal, NamedTuple

import msgspec
from msgspec import Struct

from crescando.sql.printer import quoted as literal
from crescando_postgres.follow.connection.acknowledgments import NAMES, role_of
from crescando_postgres.follow.connection.driver import Link

Kind = Literal["relation", "type", "schema"]


class Version(Struct, frozen=True, array_like=True):
    """The version of an object.

    Attributes
    ----------
    head : int
        The ``xmin`` of its own row. That alone changes with TRUNCATE, REFRESH and the like.
    parts : str
        Changes with its columns, keys, labels and other rows.
    may_be_stored : bool
        False if it is certainly absent from the publication's definitions.
    """

    kind: Kind
    oid: int
    schema: int
    head: int
    parts: str
    may_be_stored: bool
    parents: frozenset[int]


class Totals(NamedTuple):
    """The versions of whole classes: all `Version` objects, and the catalogs of the same names below."""

    objects: str = ""
    shared: str = ""
    routines: str = ""
    settings: str = ""


class Poll(NamedTuple):
    """The result of the query. `versions` is None if none has changed; see `Poller` for the others."""

    totals: Totals
    versions: list[Version] | None
    is_synchronous: bool
    cost_s: float


class _Parts(NamedTuple):
    """The rows of a catalog that belong to the object in the column `owner`."""

    kind: Kind
    catalog: str
    owner: str
    condition: str
    hashed: str = "xmin::text"
    parent: str = "NULL::oid"


_PUBLICATION = "(SELECT oid FROM publication)"
_IS_TEMPORARY = "nspname ~ '^pg_(toast_)?temp_'"
_TEMPORARY = f"(SELECT oid FROM pg_namespace WHERE {_IS_TEMPORARY})"

_PARTS = (
    _Parts("relation", "pg_attribute", "attrelid", "attrelid >= 16384 AND attnum > 0"),
    _Parts("relation", "pg_attrdef", "adrelid", "true"),
    _Parts("relation", "pg_constraint", "conrelid", "conrelid >= 16384"),
    _Parts("relation", "pg_description", "objoid", "objoid >= 16384"),
    _Parts("relation", "pg_inherits", "inhrelid", "true", parent="inhparent"),
    _Parts("relation", "pg_publication_rel", "prrelid", f"prpubid = {_PUBLICATION}"),
    _Parts("relation", "pg_rewrite", "ev_class", "ev_class >= 16384"),
    _Parts(
        "relation",
        "pg_index",
        "indrelid",
        "indrelid >= 16384",
        hashed="concat(xmin, CASE WHEN indisreplident THEN indexrelid::regclass END)",
    ),
    _Parts("type", "pg_enum", "enumtypid", "true"),
    _Parts("type", "pg_constraint", "contypid", "contypid >= 16384"),
)
_PUBLISHED_SCHEMAS = _Parts("schema", "pg_publication_namespace", "pnnspid", f"pnpubid = {_PUBLICATION}")

_SHARED = {
    "pg_publication": f"oid = {_PUBLICATION}",
    "pg_auth_members": "pg_has_role(member, 'MEMBER') AND NOT (SELECT rolsuper FROM own_role)",
    "pg_database": "datname = current_database()",
    "pg_collation": "oid >= 16384",
    "pg_namespace": "oid IN (SELECT collnamespace FROM pg_collation WHERE oid >= 16384)",
}
"""What the definition of any table can depend on."""

_ROUTINES = {
    "pg_proc": f"oid >= 16384 AND pronamespace NOT IN {_TEMPORARY}",
    "pg_cast": "oid >= 16384",
    "pg_operator": "oid >= 16384",
    "pg_opclass": "oid >= 16384",
    "pg_amop": "oid >= 16384",
}

_SETTINGS = "SELECT sum(hashtextextended(concat(xmin, setrole::regrole), 0)) FROM pg_db_role_setting"


def _sums(catalogs: Mapping[str, str]) -> str:
    return ", ".join(
        f"(SELECT sum(hashtextextended(xmin::text, 0)) FROM {name} WHERE {condition})"
        for name, condition in catalogs.items()
    )


def _rows(version: int) -> str:
    """The rows are grouped instead of joined, so that the plan does not depend on statistics."""
    parts, is_in_schema = list(_PARTS), "false"
    if version >= 15:
        parts.append(_PUBLISHED_SCHEMAS)
        is_in_schema = f"""relnamespace IN (
            SELECT pnnspid FROM pg_publication_namespace WHERE pnpubid = {_PUBLICATION})"""
    may_be_stored = f"""
        relkind IN ('p', 'm') OR relispartition OR relkind = 'r' AND relpersistence = 'p' AND (
            (SELECT puballtables FROM publication) OR {is_in_schema}
            OR oid IN (SELECT prrelid FROM pg_publication_rel WHERE prpubid = {_PUBLICATION}))"""
    # Row types count as their relations, and array types change with their elements.
    heads = f"""
        SELECT 'relation'::text, oid, relnamespace, xmin::text::int8, 0::int8, {may_be_stored}, NULL::oid
        FROM pg_class WHERE oid >= 16384 AND relpersistence <> 't' AND relkind NOT IN ('i', 'I', 't')
        UNION ALL
        SELECT 'type', oid, typnamespace, xmin::text::int8, 0, false, NULL FROM pg_type
        WHERE oid >= 16384 AND typrelid = 0 AND typarray <> 0 AND typnamespace NOT IN {_TEMPORARY}
        UNION ALL
        SELECT 'schema', oid, oid, xmin::text::int8, 0, false, NULL
        FROM pg_namespace WHERE NOT {_IS_TEMPORARY}"""
    # The shift keeps the sums within 64 bits.
    others = (
        f"""SELECT '{x.kind}', {x.owner}, NULL, NULL, sum(hashtextextended({x.hashed}, 0) >> 24)::int8,
            NULL, {x.parent}
        FROM {x.catalog} WHERE {x.condition} GROUP BY 2, 7"""
        for x in parts
    )
    return " UNION ALL ".join([heads, *others])


def prepare_versions(link: Link, publication: str) -> None:
    """Prepare a connection for `read_versions`, whose planning can cost more than its execution."""
    link.run_when_unlocked(f"""
        PREPARE crescando_versions (text) AS
        WITH publication AS (
            SELECT oid, xmin, puballtables FROM pg_publication WHERE pubname = {literal(publication)}),
        own_role AS (SELECT rolsuper, rolinherit, rolbypassrls FROM pg_roles WHERE rolname = current_user),
        versions AS (
            SELECT kind, owner, max(schema) AS schema, max(head) AS head, sum(part) AS parts,
                bool_or(may_be_stored) IS TRUE AS may_be_stored,
                array_agg(parent::int8) FILTER (WHERE parent IS NOT NULL) AS parents
            FROM ({_rows(link.version)}) rows (kind, owner, schema, head, part, may_be_stored, parent)
            GROUP BY owner, kind HAVING max(head) IS NOT NULL),
        total AS MATERIALIZED (
            SELECT concat(sum(hashint8extended(head, owner::int8) + parts), (SELECT xmin FROM publication))
                AS objects
            FROM versions)
        SELECT objects,
            ROW({_sums(_SHARED)}, current_setting('lc_monetary'), (SELECT own_role FROM own_role)),
            ROW({_sums(_ROUTINES)}), ROW(({_SETTINGS}), pg_conf_load_time()),
            CASE WHEN objects <> $1 THEN to_json(ARRAY(
                SELECT json_build_array(
                    kind, owner::int8, schema::int8, head, parts::text, may_be_stored,
                    coalesce(parents, '{{}}'))
                FROM versions)) END,
            {NAMES}, extract(epoch FROM clock_timestamp() - statement_timestamp())
        FROM total""")


def read_versions(link: Link, known: Totals) -> Poll:
    """Poll the catalog, which has had some totals before."""
    [[objects, shared, routines, settings, versions, standbys, own, cost_s]] = link.run(
        f"EXECUTE crescando_versions ({literal(known.objects)})"
    )
    return Poll(
        Totals(objects, shared, routines, settings),
        msgspec.json.decode(versions, type=list[Version]) if versions else None,
        role_of(standbys, own) == "named",
        float(cost_s),
    )
