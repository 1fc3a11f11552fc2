"""Poll the source's catalog with one cheap query, and read the definitions only after they have changed."""

from __future__ import annotations

from crescando_postgres.follow.acknowledgments import NAMES, role_of
from crescando_postgres.follow.contents import read_contents
from crescando_postgres.follow.driver import Link
from crescando_postgres.follow.publication import Table
from crescando_postgres.follow.status import Omission

_OWN_RELATION = "{0} >= 16384 AND {0} NOT IN (SELECT oid FROM temporary)".format

# Each catalog that a description depends on, with a condition that omits built-in and temporary objects.
_CATALOGS = {
    "pg_class": _OWN_RELATION("oid"),
    "pg_attribute": _OWN_RELATION("attrelid"),
    "pg_attrdef": _OWN_RELATION("adrelid"),
    "pg_index": _OWN_RELATION("indrelid"),
    "pg_constraint": _OWN_RELATION("conrelid"),
    "pg_inherits": _OWN_RELATION("inhrelid"),
    "pg_rewrite": _OWN_RELATION("ev_class"),
    "pg_description": _OWN_RELATION("objoid"),
    "pg_type": "oid >= 16384 AND typnamespace NOT IN (SELECT relnamespace FROM temporary)",
    "pg_proc": "oid >= 16384",
    "pg_collation": "oid >= 16384",
    "pg_enum": "true",
    "pg_namespace": "nspname !~ '^pg_(toast_)?temp_'",
    "pg_publication": "true",
    "pg_publication_rel": "true",
    "pg_auth_members": "true",
    "pg_database": "datname = current_database()",
    "pg_db_role_setting": "true",
}


def _query(version: int) -> str:
    """Every change of a catalog removes a row, or writes one with a new ``xmin``."""
    catalogs = _CATALOGS | ({"pg_publication_namespace": "true"} if version >= 15 else {})
    sums = (
        f"(SELECT sum(hashtextextended(xmin::text, 0)) FROM {name} WHERE {condition})"
        for name, condition in catalogs.items()
    )
    return f"""
        WITH temporary AS (SELECT oid, relnamespace FROM pg_class WHERE relpersistence = 't')
        SELECT ROW({", ".join(sums)}, pg_conf_load_time(), (
                SELECT ROW(rolsuper, rolinherit, rolbypassrls) FROM pg_roles WHERE rolname = current_user)),
            {NAMES}, extract(epoch FROM clock_timestamp() - statement_timestamp())"""


class Poller:
    """The published tables of the source.

    Attributes
    ----------
    version : str
        Changes with the source's definitions, privileges and settings.
    cost_s : float
        The source's time for the latest poll, without the network's and without reading definitions.
    is_synchronous : bool
        Whether ``synchronous_standby_names`` lists this follower by name.
    omissions : list of Omission
        Those of the latest `Contents`.
    """

    def __init__(self, link: Link, publication: str) -> None:
        self.link, self._publication, self._query = link, publication, _query(link.version)
        self.version, self.cost_s, self.is_synchronous = "", 0.0, False
        self.omissions: list[Omission] = []
        self._tables: dict[int, Table] = {}
        self._is_confirmed = False

    def tables(self) -> dict[int, Table]:
        """Poll, and return the tables by OID. Equal results are the same object."""
        [[version, setting, own, cost_s]] = self.link.run_when_unlocked(self._query)
        self.cost_s, self.is_synchronous = float(cost_s), role_of(setting, own) == "named"
        if version != self.version or not self._is_confirmed:
            # A description is later than its version. It can have a table whose removal restores that
            # version, so only a second, equal one confirms it.
            tables, self.omissions = read_contents(self.link, self._publication)
            self._is_confirmed = version == self.version and tables == self._tables
            self.version = version
            if tables != self._tables:
                self._tables = tables
        return self._tables
