"""Resolves the schema names in DDL of the store's dialect."""

from __future__ import annotations

from dataclasses import replace

from crescando.catalog.names import SCHEMA
from crescando.catalog.namespaces import namespaces_of
from crescando.query.bind.translate import named_schema
from crescando.query.ddl.changes import resolved
from crescando.query.execute.running import StatementRun
from crescando.sql.parser import SCHEMAS
from crescando.sql.postgres.ddl_names import bind_schema_definition
from crescando.sql.postgres.resolver import Resolver
from crescando.sql.search_path import SearchPath
from crescando.sql.tree import Node, Parsed


def with_stored_names(run: StatementRun, parsed: Parsed) -> Parsed:
    """Return a statement whose qualified names, outside its query, are stored names."""
    is_on_schemas = parsed.tree.key.endswith(" schema")
    if parsed.source is not None or not (is_on_schemas or any(map(_is_qualified, parsed.tree.walk()))):
        return parsed
    tree, catalog = parsed.tree.copy(), run.catalog()
    if is_on_schemas:
        known = [each.schema for each in namespaces_of(catalog)]
        for each in (each for each in tree.walk() if each.key == "identifier"):
            each.args["this"] = SCHEMA if each.name.lower() in SCHEMAS else resolved(each, known)
        bind_schema_definition(tree, Resolver(catalog, path=SearchPath()))
    for action in tree.expressions if tree.key in ("alter table", "alter view") else ():
        if action.key == "rename":  # The table stays in its schema, unless another is named.
            action.args["to"].args.setdefault("db", tree.this.args.get("db"))
    for each in list(filter(_is_qualified, tree.walk())):
        prefix = named_schema(parsed, each.args.pop("db"), catalog).prefix
        if not (
            tree.key.endswith(" index") and each.arg_key in ("name", "to")
        ):  # It is in its table's schema.
            each.args["this"] = prefix + each.name
    return replace(parsed, tree=tree)


def _is_qualified(node: Node) -> bool:
    return node.key == "identifier" and bool(node.db)
