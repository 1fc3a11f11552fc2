"""Resolves the names of types that PostgreSQL lacks, such as ``datetime`` and ``int64``."""

from crescando.sql.postgres import locales
from crescando.sql.postgres.reader import PostgresParser, use_built_in
from crescando.sql.postgres.resolver import Resolver
from crescando.sql.search_path import Name


def resolve_other_types(reader: PostgresParser, names: Resolver) -> None:
    """Give these names their built-in meaning. A type of the user or of a source takes precedence."""
    for node in reader.other_types:
        entry = names.type(Name.of(node))
        is_defined = (
            (entry and entry.defined_type)
            or names.source_schemas("type", node.this)
            or locales.source_domain(node, names)
        )
        if not is_defined:
            use_built_in(node)
