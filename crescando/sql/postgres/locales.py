"""Binds what a statement takes from a source: its collation, its formats, and ``money`` and ``citext``."""

import re
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import replace

from crescando.catalog.datatypes.formats import PLAIN, Formats, formats_of
from crescando.catalog.source_functions import BUILT_IN_SCHEMA
from crescando.catalog.source_objects import Caveats
from crescando.catalog.sources import DOMAINS_SETTING, FORMATS_SETTING, settings_of, source_settings, unmarked
from crescando.catalog.user_types import TYPE_ENTRY
from crescando.common.lazy import lazy_import
from crescando.errors import PostgresError
from crescando.schema import TableSchema, sources_of
from crescando.sql.dialects import SYSTEM_SCHEMAS
from crescando.sql.postgres import meanings
from crescando.sql.postgres.bound_values import Meaning, Strength
from crescando.sql.postgres.resolver import Resolver
from crescando.sql.postgres.types import TEXT, Type
from crescando.sql.postgres.values import Value, converted, scalar
from crescando.sql.search_path import Name
from crescando.sql.tree import Node, function, literal

if TYPE_CHECKING:
    from crescando.compute.functions import formatting, localized
else:
    lazy_import(globals(), "crescando.compute.functions", "formatting", "localized")

_SYMBOLS, _NAMES = re.compile("(?i)[LDG]"), re.compile("TM|tm")


def collation_of(relation: TableSchema, schemas: Mapping[str, TableSchema]) -> str:
    """Return the default collation of a followed table, or of those below a view; or else an empty string."""
    below = (schemas[name].collation for name in sorted(sources_of(schemas, [relation])))
    return relation.collation or next(filter(None, below), "")


def with_current_types(relation: TableSchema, schemas: Mapping[str, TableSchema]) -> TableSchema:
    """Update the marks of a view from the source types in its tables. A local one keeps the old ones."""
    if not (relation.view and any(each.source_type for each in relation.columns)):
        return relation
    tables = [schemas[name] for name in sources_of(schemas, [relation]) if not schemas[name].view]
    kinds = {each.source_type for table in tables for each in table.columns}
    marked = {unmarked(each): each for each in sorted(kinds)}
    columns = tuple(
        x
        if x.source_type in kinds
        else replace(x, source_type=marked.get(unmarked(x.source_type), x.source_type))
        for x in relation.columns
    )
    return relation if columns == relation.columns else replace(relation, columns=columns)


def collations_used_by(view: TableSchema, schemas: Mapping[str, TableSchema]) -> set[str]:
    """Return the collations on which a view depends, directly or through other views."""
    found = set[str]()
    for reader in (view, *(schemas[name] for name in sources_of(schemas, [view]))):
        if (recorded := Caveats.of(reader).collations) is not None:
            found |= recorded
        elif reader.view:  # Without a record, its query may sort or compare whatever it reads.
            found.add(collation_of(reader, schemas))
            for source in (each for each in reader.view_sources if each.table in schemas):
                found |= {x.collation for x in schemas[source.table].columns if x.name in source.columns}
    return found


def default_collation(statement: Node, schemas: Mapping[str, TableSchema], *, is_query: bool) -> str:
    """Return the source's collation if a statement reads any followed table, or a query reads no table."""
    if not (any_collation := next((x.collation for x in schemas.values() if x.options and x.collation), "")):
        return ""
    nodes, resolver = list(statement.walk()), Resolver(schemas, {})
    with_queries = {each.alias for each in nodes if each.key == "cte"}
    names = [Name.of(each) for each in nodes if each.key == "table" and each.this.key == "identifier"]
    names = [each for each in names if each.schema or each.local not in with_queries]
    for name in names:
        with suppress(PostgresError):  # The binder reports it.
            if (relation := resolver.relation(name)) and (found := collation_of(relation, schemas)):
                return found
    return any_collation if is_query and not names else ""


def source_formats(schemas: Mapping[str, TableSchema]) -> Formats:
    """Return the formats of the database that the store follows."""
    constant = source_settings(schemas, "").get(FORMATS_SETTING)
    return formats_of(constant) if constant else PLAIN


def source_type_name(target: Node, names: Resolver, *, is_resolved: bool) -> Node:
    """Qualify the name of a type as the source would, if several of its schemas have that name.

    In a name that the source has printed, and that therefore `is_resolved`, only the system's is implied.
    """
    word = target.this
    if not (schemas := names.source_schemas("type", word)):
        return target
    if target.db:
        schema = target.db
    elif is_resolved or (not target.quoted and word in (*formatting.KEYWORDS, "double")):
        schema = BUILT_IN_SCHEMA
    else:
        local = {
            x.schema for x in names.searched(Name(word)) if TYPE_ENTRY + x.prefix + word in names.schemas
        }
        schema = names.first_listed(schemas | local)
    if schema not in schemas:
        return target
    if schema in SYSTEM_SCHEMAS:
        return target.copy(db=schema)
    return target.copy(db=schema, is_defined=True, is_unsupported=False)


def source_domain(target: Node, names: Resolver) -> Type | None:
    """Return the base type of one of the source's domains, unless the store has a type of that name."""
    name = Name.of(target)
    if names.type(name) is not None:
        return None
    for entry in (each for each in names.schemas.values() if each.kind == "mirror"):
        domains = msgspec.json.decode(settings_of(entry).get(DOMAINS_SETTING, "{}"))
        for schema in [name.schema] if name.schema else (each.schema for each in names.path.listed()):
            if found := domains.get(schema, {}).get(name.local):
                names.used[entry.name] = entry
                base, length, scale, is_array = found
                return Type(base, length, scale, is_array=is_array or target.args["is_array"])
    return None


def _has_keys(keys: re.Pattern[str], pattern: str) -> bool:
    return keys.search(pattern) is not None


def with_formats(call: Value, pattern: Value, formats: Formats) -> Value:
    """Pass the formats to a call of ``to_char`` or ``to_number``, if its pattern can need them."""
    operator = call.node.this
    if operator in localized.OF_NUMBERS:
        needed, keys = replace(formats, names=()), _SYMBOLS
    elif operator in localized.OF_TIMES:
        needed, keys = Formats(names=formats.names), _NAMES
    else:
        return call
    if needed == PLAIN or (pattern.literal and not pattern.literal.inspected(partial(_has_keys, keys))):
        return call
    node = function(f"localized_{operator}", *call.node.expressions, literal(needed.encode()))
    return replace(call, node=node)


def cast_to_source_type(value: Value, name: str, collation: str, formats: Formats) -> Value:
    """Bind a cast to ``money`` or ``citext``."""
    meaning = (value.meaning or Meaning(collation, Strength.DEFAULT))._replace(source_type=name)
    string = scalar(converted(value, TEXT)).node
    if name == meanings.CITEXT:
        return Value(string, TEXT, meaning=meaning)
    if value.type.is_float or value.type.category not in ("number", "string", "unknown"):
        raise PostgresError("42846", f"cannot cast type {value.type} to money")
    if formats.currency not in (PLAIN.currency, "$") or formats.point != PLAIN.point:
        raise meanings.refusal(meanings.FOREIGN_MONEY, "a cast")
    return meanings.restored(function("money_cents", string), TEXT, meaning)
