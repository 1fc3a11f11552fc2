"""Follow the enums that no published column stores, but that a view, generated column or function uses."""

from collections.abc import Iterable, Mapping
from contextlib import suppress

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from crescando.catalog.user_types import LABELS_MAX
from crescando.errors import RefusedError, StatementError
from crescando_postgres.follow.connection.driver import Link
from crescando_postgres.follow.definitions.publication import Enum, Table
from crescando_postgres.follow.definitions.relations import Relation
from crescando_postgres.follow.problems import FollowError
from crescando_postgres.follow.schema.mapping import Mapper
from crescando_postgres.follow.schema.records import digest
from crescando_postgres.mirror import Mirror

# A function counts as relation 0. Before version 15, a generated column has its expression's dependencies.
_QUERY = """
    SELECT to_json(ARRAY(
        SELECT json_build_array(
            json_build_array(nspname, typname, ARRAY(
                SELECT json_build_array(oid::int8, enumlabel) FROM pg_enum WHERE enumtypid = t.oid
                ORDER BY enumsortorder)),
            array_agg(DISTINCT relid::int8))
        FROM pg_type t JOIN pg_namespace n ON n.oid = typnamespace
            JOIN pg_depend ON refclassid = 'pg_type'::regclass AND refobjid IN (t.oid, typarray),
            LATERAL (
                SELECT ev_class FROM pg_rewrite WHERE classid = 'pg_rewrite'::regclass AND oid = objid
                UNION ALL
                SELECT attrelid FROM pg_attribute
                WHERE classid = 'pg_class'::regclass AND (attrelid, attnum) = (objid, objsubid)
                    AND attgenerated <> ''
                UNION ALL
                SELECT attrelid FROM pg_attrdef d JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum)
                WHERE classid = 'pg_attrdef'::regclass AND d.oid = objid AND attgenerated <> ''
                UNION ALL
                SELECT 0 WHERE classid = 'pg_proc'::regclass) users (relid)
        WHERE typtype = 'e' AND nspname !~ '^pg_'
        GROUP BY t.oid, nspname, typname ORDER BY t.oid))"""


class _Use(Struct, array_like=True):
    enum: Enum
    relations: list[int]


def follow_computed_enums(
    link: Link, mapper: Mapper, mirror: Mirror, relations: Mapping[int, Relation], published: Iterable[Table]
) -> dict[int, Relation]:
    """Create or extend the types, and return the relations with versions that change with their labels."""
    enums = (column.base.enum for table in published for column in table.columns)
    stored_labels = {oid for enum in enums if enum for oid, _ in enum.labels}
    [[found]] = link.run_when_changed(_QUERY)
    versioned = dict(relations)
    for use in msgspec.json.decode(found, type=list[_Use]):
        labels = dict(use.enum.labels)
        if len(labels) > LABELS_MAX or not stored_labels.isdisjoint(labels):
            continue
        with suppress(FollowError, RefusedError, StatementError):  # What needs it becomes an omission.
            mapper.prepare_computed(use.enum, mirror)
        for oid in versioned.keys() & use.relations:
            relation, suffix = versioned[oid], digest(use.enum)
            generated = {name: version + suffix for name, version in relation.generated.items()}
            versioned[oid] = replace(relation, version=relation.version + suffix, generated=generated)
    return versioned
