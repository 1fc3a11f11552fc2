"""Parses the storage parameters of tables and indexes, which either place a table or only tune PostgreSQL."""

import re

from crescando.sql.parser.merges import Merges
from crescando.sql.tree import Node, identifier

_PLACING = "placement", "partition_key", "partitioner", "partitioner_options"
_PLACEMENTS = "partitioned", "reference"
_TUNING = re.compile(
    r"(toast\.)?(log_)?(auto)?(vacuum|analyze)_\w+|fillfactor|toast_tuple_target|parallel_workers"
    r"|user_catalog_table|oids|deduplicate_items|buffering|fastupdate|gin_pending_list_limit"
    r"|pages_per_range|autosummarize"
)
"""PostgreSQL's parameters of tables and indexes. None of them changes a result."""


class StorageParser(Merges):
    """The part of the parser that reads ``WITH (...)`` and ``SET (...)``."""

    def accept_storage_option(self) -> bool:
        """Consume an option that only affects how another database lays out a table or an index."""
        start = self.at
        if self.accept("tablespace", "using index tablespace"):
            self.identifier()
        elif self.key(1) == "(" and self.accept("with"):
            self.tuning_parameters()
        return self.at > start

    def tuning_parameters(self) -> None:
        """Consume parameters in parentheses, at a place where they cannot choose a placement."""
        start = self.at
        if found := self._placing_parameters():
            self.at = start
            hint = "use WITH (...) after the columns of CREATE TABLE, or ALTER TABLE ... SET (...)"
            raise self.unsupported(f"the parameter {next(iter(found))} in this position", hint)

    def storage_parameters(self) -> Node | None:
        """Read a table's parameters in parentheses. Return a ``set placement`` node if they place it."""
        if not (found := self._placing_parameters()):
            return None
        placement = found.pop("placement", identifier("partitioned")).name.lower()
        if placement not in _PLACEMENTS:
            raise self.unsupported(f"the placement {placement!r:.80}", f"use {' or '.join(_PLACEMENTS)}")
        if found and placement == "reference":
            named = next(iter(found)).replace("_", " ")
            raise self.unsupported(f"a reference table with a {named}", "omit one of the two parameters")
        if "partitioner_options" in found and "partitioner" not in found:
            raise self.unsupported("partitioner_options without partitioner", "name the partitioner too")
        key = found.pop("partition_key", None)
        return Node("set placement", -1, placement, this=key, **{x: each.name for x, each in found.items()})

    def _placing_parameters(self) -> dict[str, Node]:
        found: dict[str, Node] = {}
        self.enclosed(lambda: self.listed(lambda: self._read_parameter(found)))
        return found

    def _read_parameter(self, found: dict[str, Node]) -> None:
        start, name = self.peek().start, self._parameter_name()
        if _TUNING.fullmatch(name):
            if self.accept("="):
                self.source(",")
        elif name not in _PLACING:
            message = f'unrecognized parameter "{name:.80}"; a table is placed by {", ".join(_PLACING)}'
            raise self.failure(message, start, "22023")
        elif name in found:
            raise self.failure(f'parameter "{name}" specified more than once', start, "22023")
        elif not self.accept("="):
            found[name] = identifier("")
        elif self.peek().kind == "string":
            found[name] = identifier(self.content(self.take()))
        else:
            found[name] = self.identifier(is_label=True)

    def _parameter_name(self) -> str:
        name = self.identifier(is_label=True).name
        if self.accept("."):
            name += f".{self.identifier(is_label=True).name}"
        return name.lower()
