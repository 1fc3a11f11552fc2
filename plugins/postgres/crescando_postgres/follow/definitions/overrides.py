"""Read what can give a name or an operation another meaning on the source than in the store.

The queries lock no user table. Those that a table's DDL can affect run at each update, and scan only
``pg_class`` and ``pg_type``. The results of the others are reused.
"""

from collections.abc import Iterator

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from crescando.catalog.names import Namespace
from crescando.catalog.source_objects import SourceObjects, replacement_cause
from crescando.sql.postgres.types import SPELLINGS
from crescando.sql.printer import quoted as literal
from crescando_postgres.follow.connection.driver import Link
from crescando_postgres.follow.status import Omission


def _is_own(catalog: str, oid: str, types: str) -> str:
    """Return a condition that omits built-in objects, and those of an extension for its base types.

    Such a type arrives as text, and the binder has rules of its own for that.
    """
    return f"""{oid} >= 16384 AND NOT EXISTS (
        SELECT FROM pg_depend m WHERE m.classid = '{catalog}'::regclass AND m.objid = {oid} AND (
            m.deptype = 'i' OR m.deptype = 'e' AND EXISTS (
                SELECT FROM pg_type x WHERE x.oid IN ({types}) AND x.oid >= 16384 AND x.typtype = 'b')))"""


def _namesakes(objects: str) -> str:
    return f"""(
        SELECT coalesce(json_object_agg(name, schemas), '{{}}') FROM (
            SELECT name, array_agg(DISTINCT nspname) AS schemas
            FROM ({objects}) o (id, name, schema) JOIN pg_namespace n ON n.oid = schema
            WHERE nspname !~ '^pg_(toast|temp_)'
            GROUP BY name HAVING count(DISTINCT schema) > 1 AND max(id) >= 16384) found)"""


def _domains(condition: str) -> str:
    return f"""ARRAY(
        SELECT json_build_array(nspname, typname) FROM domains t JOIN pg_namespace n ON n.oid = typnamespace
        WHERE typtype = 'd' AND ({condition}) ORDER BY t.oid)"""


_RELATIONS = "SELECT oid, relname, relnamespace FROM pg_class WHERE relkind NOT IN ('i', 'I', 't')"

# The parser takes some names for built-in types that pg_type lacks. Row types alone are not recorded twice.
_TYPES = """
    SELECT CASE WHEN typtype <> 'c' OR typname = ANY (names) THEN oid END, typname, typnamespace
    FROM pg_type, spellings WHERE typelem = 0 OR typlen > 0
    UNION ALL SELECT NULL, unnest(names), 'pg_catalog'::regnamespace::oid FROM spellings"""

_IS_CHECKED = "typnotnull OR EXISTS (SELECT FROM pg_constraint WHERE contypid IN (t.oid, typbasetype))"

_OWN_OPERATORS = f"SELECT * FROM pg_operator o WHERE {_is_own('pg_operator', 'o.oid', 'oprleft, oprright')}"

# A conversion to or from a string by the input and output functions is what PostgreSQL does without a cast.
_OBJECTS = f"""
    WITH operators AS ({_OWN_OPERATORS}),
        domains AS (SELECT * FROM pg_type WHERE oid >= 16384 AND (typtype = 'd' OR typname = 'citext')),
        taken AS (
            SELECT * FROM domains WHERE ARRAY[oid, typarray] && ARRAY(
                SELECT DISTINCT unnest(proargtypes) FROM pg_proc WHERE oid >= 16384))
    SELECT json_build_object(
        'namesakes', json_build_object(
            'collation', {_namesakes("SELECT oid, collname, collnamespace FROM pg_collation")}),
        'casts', ARRAY(
            SELECT json_build_object(
                'source', format_type(castsource, -1), 'target', format_type(casttarget, -1),
                'context', castcontext)
            FROM pg_cast c WHERE {_is_own("pg_cast", "c.oid", "castsource, casttarget")} AND NOT EXISTS (
                SELECT FROM pg_type t WHERE t.oid IN (castsource, casttarget)
                    AND (typtype = 'd' OR typcategory = 'S' AND castmethod = 'i'))
            ORDER BY c.oid),
        'operators', (
            SELECT coalesce(json_object_agg(symbol, ARRAY(
                SELECT json_build_object(
                    'schema', nspname, 'name', oprname,
                    'problem', CASE WHEN o.oid < 16384 THEN '' ELSE 'it is an operator' END,
                    'parameters', ARRAY(
                        SELECT json_build_array('', format_type(operand, -1))
                        FROM unnest(ARRAY[oprleft, oprright]) operand WHERE operand <> 0))
                FROM pg_operator o JOIN pg_namespace n ON n.oid = oprnamespace
                WHERE oprname = symbol AND (o.oid < 16384 OR o.oid IN (SELECT oid FROM operators))
                ORDER BY o.oid)), '{{}}')
            FROM (SELECT DISTINCT oprname FROM operators) s (symbol)),
        'operator_classes', ARRAY(
            SELECT json_build_object(
                'name', concat(opcnamespace::regnamespace, '.', opcname),
                'type_name', format_type(opcintype, -1))
            FROM pg_opclass c JOIN pg_am a ON a.oid = opcmethod
            WHERE opcdefault AND amname IN ('btree', 'hash') AND {_is_own("pg_opclass", "c.oid", "opcintype")}
                AND opcintype NOT IN (SELECT oid FROM domains)
            ORDER BY c.oid),
        'parameter_domains', ARRAY(SELECT format_type(oid, -1) FROM taken ORDER BY oid),
        'enum_sizes', ARRAY(
            SELECT json_build_array(format_type(enumtypid, -1), count(*)) FROM pg_enum
            GROUP BY enumtypid ORDER BY enumtypid),
        'checked_domains', {_domains(_IS_CHECKED)},
        'collated_domains', {_domains("typcollation NOT IN (0, 100)")}),
    ARRAY(SELECT unnest(ARRAY[oid, typarray]) FROM taken WHERE typtype = 'd')"""

_NAMES = f"""
    WITH spellings (names) AS (SELECT ARRAY[{", ".join(map(literal, (*SPELLINGS, "money")))}]::name[])
    SELECT json_build_object(
        'schemas', ARRAY(SELECT nspname FROM pg_namespace WHERE nspname !~ '^pg_' ORDER BY 1),
        'namesakes', json_build_object('relation', {_namesakes(_RELATIONS)}, 'type', {_namesakes(_TYPES)}))"""

_COLUMNS_OF_TYPES = """
    SELECT nspname, relname, attname, format_type(atttypid, -1)
    FROM pg_depend
        JOIN pg_attribute ON classid = 'pg_class'::regclass AND (attrelid, attnum) = (objid, objsubid)
        JOIN pg_class c ON c.oid = attrelid JOIN pg_namespace n ON n.oid = relnamespace
    WHERE refclassid = 'pg_type'::regclass AND refobjid = ANY ({}::oid[])
        AND relkind IN ('r', 'p', 'v', 'm') AND relpersistence <> 't'"""

# The printed form of a tree hides the operators of CASE, NULLIF, USING and the like, and the function of a
# cast, which a view keeps after DROP CAST. Before version 15, a generated column has its expression's
# dependencies.
_USES = f"""
    SELECT to_json(ARRAY(
        SELECT DISTINCT jsonb_build_array(classid = 'pg_proc'::regclass, owner::int8, kind, name, symbol)
        FROM (
            SELECT 'pg_operator'::regclass, oid, 'operator', oid::regoperator::text, oprname::text
            FROM ({_OWN_OPERATORS}) o
            UNION ALL
            SELECT 'pg_proc'::regclass, oid, 'cast',
                concat('from ', format_type(proargtypes[0], -1), ' to ', format_type(prorettype, -1)), ''
            FROM pg_proc p
            WHERE pronargs BETWEEN 1 AND 3 AND {_is_own("pg_proc", "p.oid", "proargtypes[0], prorettype")}
        ) used (catalog, id, kind, name, symbol),
            LATERAL (SELECT * FROM pg_depend WHERE (refclassid, refobjid) = (catalog, id) OFFSET 0) d,
            LATERAL (
                SELECT ev_class, ev_action::text FROM pg_rewrite
                WHERE classid = 'pg_rewrite'::regclass AND oid = objid AND rulename = '_RETURN'
                UNION ALL
                SELECT oid, concat(prosqlbody, proargdefaults) FROM pg_proc
                WHERE classid = 'pg_proc'::regclass AND oid = objid
                UNION ALL
                SELECT adrelid, adbin::text FROM pg_attrdef f
                    JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) AND attgenerated <> ''
                WHERE classid = 'pg_attrdef'::regclass AND f.oid = objid
                    OR classid = 'pg_class'::regclass AND (adrelid, adnum) = (objid, objsubid)
            ) users (owner, tree)
        WHERE kind = 'operator' OR tree ~ (':funcid ' || id || '( [^ ]+){{6}} :funcformat [12] ')
        ORDER BY 1))"""


def read_objects(link: Link) -> SourceObjects:
    """Return the source's objects, apart from those facts that depend on the publication."""
    [[encoded_objects, domain_oids]] = link.run_when_changed(_OBJECTS)
    [[encoded_names]] = link.run_when_unlocked(_NAMES)
    objects, names = (msgspec.json.decode(x, type=SourceObjects) for x in (encoded_objects, encoded_names))
    columns = (
        [] if domain_oids == "{}" else link.run_when_unlocked(_COLUMNS_OF_TYPES.format(literal(domain_oids)))
    )
    domains: dict[str, dict[str, str]] = {}
    for schema, relation, column, domain in columns:
        domains.setdefault(Namespace(schema=schema).prefix + relation, {})[column] = domain
    return replace(
        objects, schemas=names.schemas, namesakes=objects.namesakes | names.namesakes, domain_columns=domains
    )


class StoredUses(Struct):
    """The causes for refusing the definitions that the source stores as trees, by OID.

    Those of a table concern its generated columns.
    """

    of_relations: dict[int, list[str]] = {}
    of_functions: dict[int, list[str]] = {}


def read_uses(link: Link) -> StoredUses:
    """Find the definitions that depend on the source's own casts and operators."""
    [[found]] = link.run_when_changed(_USES)
    uses = StoredUses()
    for is_function, oid, kind, name, symbol in msgspec.json.decode(found):
        cause = replacement_cause(kind, name, symbol)
        (uses.of_functions if is_function else uses.of_relations).setdefault(oid, []).append(cause)
    return uses


def omitted_overrides(objects: SourceObjects) -> Iterator[Omission]:
    """Yield the source's own casts, operators and operator classes."""
    reason = "a statement that would use it fails"
    yield from (Omission("cast", str(each), reason) for each in objects.casts)
    for overloads in objects.operators.values():
        yield from (Omission("operator", str(each), reason) for each in overloads if not each.is_built_in)
    yield from (Omission("operator class", each.name, reason) for each in objects.operator_classes)
