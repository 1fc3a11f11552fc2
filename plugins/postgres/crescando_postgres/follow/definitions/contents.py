"""Decide which tables the store keeps for a publication."""

from collections.abc import Collection, Mapping
from typing import NamedTuple

from crescando_postgres.follow.connection.driver import Link
from crescando_postgres.follow.definitions.materialized import admit_views
from crescando_postgres.follow.definitions.merging import merge_partitions
from crescando_postgres.follow.definitions.publication import Table, read_definitions
from crescando_postgres.follow.status import Omission


class Contents(NamedTuple):
    """The tables to store, by OID, and why others are not stored as tables.

    `withheld` has the problem of each materialized view that lacks only partitions of published tables,
    or whose copy was rejected. If the store has such a view, it keeps its name and grants.
    """

    tables: dict[int, Table]
    omissions: list[Omission]
    withheld: dict[int, str]


def read_contents(link: Link, publication: str) -> Contents:
    """Return the present contents of a publication."""
    return contents_of(read_definitions(link, publication))


def contents_of(definitions: Collection[Table], rejected: Mapping[Table, str] = {}) -> Contents:
    """Return the contents for a result of `read_definitions`. See `admit_views` for ``rejected``."""
    members = {each.oid: each for each in definitions if each.is_member}
    parents = [each for each in definitions if each.is_partitioned and not each.is_member]
    tables, omissions = merge_partitions(members, parents)
    views, omitted_views, withheld = admit_views(definitions, rejected)
    return Contents(dict(sorted((tables | views).items())), omissions + omitted_views, withheld)


def describe(link: Link, publication: str) -> dict[int, Table]:
    """Return the tables of `read_contents`."""
    return read_contents(link, publication).tables
