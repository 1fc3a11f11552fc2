"""Mark the tables and views that row-level security affects on the source, whose policies are not copied.

A mark is an option of the catalog entry, so it follows a rename and invalidates cached plans. A new table or
view arrives with it. An existing one is marked before the rows that followed the DDL are stored.
"""

from collections.abc import Mapping

from crescando.catalog.names import OWNER_RESTRICTED, SECURED
from crescando_postgres.follow.connection.driver import Link
from crescando_postgres.follow.definitions.relations import Relation

_RESTRICTED_VIEWS = """
    SELECT DISTINCT v.oid
    FROM pg_class t JOIN pg_depend ON refclassid = 'pg_class'::regclass AND refobjid = t.oid
        JOIN pg_rewrite w ON classid = 'pg_rewrite'::regclass AND w.oid = objid AND rulename = '_RETURN'
        JOIN pg_class v ON v.oid = ev_class JOIN pg_roles r ON r.oid = v.relowner
    WHERE t.relrowsecurity AND v.relkind = 'v' AND NOT (rolsuper OR rolbypassrls)
        AND (t.relforcerowsecurity OR NOT pg_has_role(r.oid, t.relowner, 'USAGE'))
        AND concat(v.reloptions) !~* 'security_invoker=(on|[ty1])'"""


def read_marks(link: Link, relations: Mapping[int, Relation]) -> dict[int, str]:
    """Return the value of the option `ROW_SECURITY` for each relation that needs one, by OID."""
    marks = {oid: SECURED for oid, each in relations.items() if each.has_policy}
    restricted = link.run_when_unlocked(_RESTRICTED_VIEWS) if marks else ()
    return marks | {int(oid): OWNER_RESTRICTED for [oid] in restricted}
