"""Write the SQL for a publication under which the source accepts all updates and deletes.

Invariants:

- A table joins the publication in the transaction that gives it a replica identity, or already has one.
- No future table joins by itself, except a partition that inherits a primary key.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from crescando.catalog.constraints import quoted
from crescando_postgres.follow.connection.driver import Link
from crescando_postgres.follow.definitions.identities import Identity
from crescando_postgres.follow.definitions.publication import IS_REQUIRED, Table

_GENERATED = "(publish_generated_columns = stored)"

# The conditions are those of REPLICA IDENTITY USING INDEX. A partition must share the key of its siblings,
# and a generated column may be unpublished.
_CANDIDATES = f"""
    SELECT indrelid, CASE WHEN indisprimary THEN 'DEFAULT' ELSE 'USING INDEX ' || quote_ident(x.relname) END,
        to_json(names)
    FROM pg_index JOIN pg_class x ON x.oid = indexrelid JOIN pg_class c ON c.oid = indrelid, LATERAL (
        SELECT array_agg(attname) AS names, every({IS_REQUIRED} AND attgenerated = '') AS are_plain
        FROM pg_attribute WHERE attrelid = indrelid AND attnum = ANY (indkey[0:indnkeyatts - 1])) columns
    WHERE indrelid = ANY (ARRAY{{oids}}::oid[]) AND indisunique AND indimmediate AND indisvalid
        AND indpred IS NULL AND indexprs IS NULL AND are_plain AND (indisprimary OR NOT c.relispartition)
    ORDER BY indisprimary DESC, indnkeyatts, indexrelid"""


class Repairs(NamedTuple):
    """What makes some replica identities usable.

    Attributes
    ----------
    statements : mapping of int to str
        By the table's OID.
    needs_generated : bool
        Whether the publication must have the stored generated columns.
    impossible : list of Identity
        Those that need a decision of the user, such as a new key.
    """

    statements: Mapping[int, str]
    needs_generated: bool
    impossible: list[Identity]


def find_repairs(link: Link, broken: Collection[Identity]) -> Repairs:
    """Choose the cheapest usable identity for each table: its present one, a unique index, or FULL."""
    indexes: dict[int, dict[str, tuple[str, ...]]] = {each.oid: {} for each in broken}
    for oid, clause, names in link.run(_CANDIDATES.format(oids=list(indexes))):
        indexes[int(oid)][clause] = msgspec.json.decode(names, type=tuple[str, ...])
    statements, needs_generated, impossible = {}, False, []
    for identity in broken:
        by_index = {x: replace(identity, kind="i", index=y) for x, y in indexes[identity.oid].items()}
        virtual = tuple((name, True) for name, is_virtual in identity.unpublished if is_virtual)
        for clause, choice in {"": identity, **by_index, "FULL": replace(identity, kind="f")}.items():
            if not replace(choice, unpublished=virtual).problem:
                needs_generated |= bool(choice.problem)
                if clause:
                    statements[identity.oid] = f"ALTER TABLE ONLY {identity.name} REPLICA IDENTITY {clause};"
                break
        else:
            impossible.append(identity)
    return Repairs(statements, needs_generated, impossible)


def publishable(definitions: Iterable[Table], excluded: Collection[int]) -> list[Table]:
    """Return the definitions that the proposed publication would have, given those of all tables."""
    found = []
    for table in definitions:
        if table.is_partitioned:
            # A new partition inherits a primary key, but no other replica identity.
            has_primary_key = bool(table.key) and not table.has_identity_index
            is_safe = has_primary_key and not any(oid in excluded for oid, _ in table.files)
            found.append(replace(table, is_covered=table.is_covered and is_safe))
        elif table.oid not in excluded:
            found.append(table)
    return found


def creation(publication: str, definitions: Collection[Table], repairs: Repairs) -> list[str]:
    """Return the statements that publish a result of `publishable`."""
    covered = {each.oid for each in definitions if each.is_covered}
    listed = [x for x in definitions if x.is_covered or (x.is_member and x.root not in covered)]
    name, ready, additions = quoted(publication), [], []
    for table in sorted(listed, key=str):
        # Without ONLY, the children of a table with INHERITS would be published too.
        item = f"ONLY {table.sql}" if table.has_children else table.sql
        if own := [repairs.statements[oid] for oid, _ in table.files if oid in repairs.statements]:
            additions += ["BEGIN;", *own, f"ALTER PUBLICATION {name} ADD TABLE {item};", "COMMIT;"]
        else:
            ready.append(f"\n    {item}")
    tables = f" FOR TABLE{','.join(ready)}" if ready else ""
    options = f" WITH {_GENERATED}" if repairs.needs_generated else ""
    return [f"CREATE PUBLICATION {name}{tables}{options};", *additions]


def correction(publication: str, repairs: Repairs, partitions: Collection[Table]) -> list[str]:
    """Return the statements that repair the tables of an existing publication, and add some partitions."""
    name, added = quoted(publication), {each.oid for each in partitions}
    statements = [each for oid, each in repairs.statements.items() if oid not in added]
    if repairs.needs_generated:
        statements.append(f"ALTER PUBLICATION {name} SET {_GENERATED};")
    for table in publishable(partitions, {each.oid for each in repairs.impossible}):
        addition = f"ALTER PUBLICATION {name} ADD TABLE {table.sql};"
        repair = repairs.statements.get(table.oid)
        statements += ["BEGIN;", repair, addition, "COMMIT;"] if repair else [addition]
    return statements


def script(statements: list[str]) -> Iterator[str]:
    """Yield some statements in a form that is safe to paste, with the settings that they need."""
    if not statements:
        return
    if not all(map(str.isascii, statements)):
        yield "SET client_encoding = 'UTF8';"
    yield "SET lock_timeout = '2s';"  # The application's statements queue behind a waiting ALTER TABLE.
    for each in statements:
        yield re.sub(r'(?:"[^"]*")+', lambda name: _printable(name[0]), each)
    yield "RESET lock_timeout;"


def _printable(name: str) -> str:
    """Escape the control characters of a quoted name, which a terminal would interpret."""
    if name.isprintable():
        return name
    return "U&" + "".join(x if x.isprintable() and x != "\\" else f"\\+{ord(x):06X}" for x in name)
