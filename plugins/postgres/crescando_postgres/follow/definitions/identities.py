"""Find the published tables on which PostgreSQL refuses UPDATE and DELETE, for lack of a replica identity."""

from collections.abc import Iterable

from msgspec import Struct

from crescando.common.logs import get_logger

_log = get_logger(__name__)


class Identity(Struct, frozen=True, array_like=True):
    """The replica identity of a table that holds rows, and what the publication needs of it.

    Attributes
    ----------
    name : str
        Qualified, and quoted where SQL needs it.
    kind : str
        The code of ``pg_class.relreplident``.
    index : tuple of str
        The columns of the identity's index, or else of the primary key, if that is usable.
    has_primary_key : bool
        Whether it has one, even an unusable one.
    filtered : tuple of str
        The columns of the row filter.
    listed : tuple of str
        The column list, if there is one.
    unpublished : tuple of pairs
        From version 18, the generated columns that only a list can publish, and whether each is virtual.
    """

    oid: int
    name: str
    kind: str
    index: tuple[str, ...]
    has_primary_key: bool
    filtered: tuple[str, ...]
    listed: tuple[str, ...]
    unpublished: tuple[tuple[str, bool], ...]

    @property
    def problem(self) -> str:
        """Why the source refuses updates and deletes, and the fix; empty if it accepts them."""
        if self.kind == "f":
            if self.listed:
                return "REPLICA IDENTITY FULL allows no column list; remove the list from the publication"
            return _of_generated(self.unpublished)
        if self.kind == "n" or not self.index:
            return f"{self._lack()}; {self._fix()}"
        for column in self.filtered:
            if column not in self.index:
                return f'its row filter uses "{column}", which is not in its identity; change either'
        if not self.listed:
            return _of_generated(each for each in self.unpublished if each[0] in self.index)
        for column in self.index:
            if column not in self.listed:
                return f'its column list omits "{column}", which is in its identity; add it to the list'
        return ""

    def _lack(self) -> str:
        if self.kind == "n":
            return "it has REPLICA IDENTITY NOTHING"
        if self.kind == "i":
            return "the index of its replica identity has been dropped"
        return "its primary key is deferrable" if self.has_primary_key else "it has no primary key"

    def _fix(self) -> str:
        use_key = "make a key or a unique index of published columns its replica identity"
        if self.listed:
            return f"its column list rules out REPLICA IDENTITY FULL, so {use_key}"
        for name, is_virtual in self.unpublished:
            kind = "virtual" if is_virtual else "unpublished"
            return f'its {kind} generated column "{name}" rules out REPLICA IDENTITY FULL, so {use_key}'
        return f"run ALTER TABLE {self.name} REPLICA IDENTITY {'DEFAULT' if self.index else 'FULL'}"


def _of_generated(columns: Iterable[tuple[str, bool]]) -> str:
    for name, is_virtual in columns:
        fix = "use a key as the identity" if is_virtual else "set publish_generated_columns = stored"
        return f'its identity has the generated column "{name}", which is not published; {fix}'
    return ""


def identities_query(version: int, index: str) -> str:
    """Return an expression for the `Identity` of each table in ``tree``.

    It uses the publication p, and the row r of ``pg_publication_rel``, which can be that of an ancestor.
    ``index`` is an expression for `Identity.index` of the relation c.
    """
    filtered = listed = unpublished = "ARRAY[]::name[]"
    if version >= 15:
        columns = "SELECT attname FROM pg_attribute WHERE attrelid = r.prrelid"
        filtered = (
            f"ARRAY({columns} AND strpos(r.prqual::text, ':varattno ' || attnum || ' ') > 0 ORDER BY 1)"
        )
        listed = f"ARRAY({columns} AND attnum = ANY (r.prattrs) ORDER BY 1)"
    if version >= 18:
        unpublished = """ARRAY(
            SELECT json_build_array(attname, attgenerated = 'v') FROM pg_attribute
            WHERE attrelid = c.oid AND attnum > 0 AND attgenerated NOT IN ('', p.pubgencols)
            ORDER BY attgenerated DESC, attnum)"""
    return f"""ARRAY(
        SELECT json_build_array(
            c.oid::int8, c.oid::regclass::text, c.relreplident, {index},
            EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisprimary),
            {filtered}, {listed}, {unpublished})
        FROM pg_class c WHERE c.oid = ANY (tree) AND c.relkind = 'r' ORDER BY c.oid)"""


class IdentityWarnings:
    """Logs each problem when it appears. `current` has them all, by `Identity.name`."""

    def __init__(self) -> None:
        self.current: dict[str, str] = {}

    def update(self, identities: Iterable[Identity]) -> None:
        """Take the identities of all published tables."""
        effect = "has no usable replica identity, so the source refuses UPDATE and DELETE on it"
        found = {
            each.name: f"published table {each.name} {effect}: {problem}"
            for each in identities
            if (problem := each.problem)
        }
        for name, warning in found.items():
            if warning != self.current.get(name):
                _log.warning("%s", warning)
        self.current = found
