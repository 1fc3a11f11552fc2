"""Name the source's collations for the store, and check on a sample that this host has the same rules."""

from collections.abc import Iterable

from crescando.catalog.constraints import quoted
from crescando.catalog.datatypes.collations import APPROXIMATE, LOOSE, UNICODE, collation_named, doubt_about
from crescando.sql.printer import quoted as literal
from crescando_postgres.follow.connection.driver import Link
from crescando_postgres.follow.definitions.publication import Collation, Table
from crescando_postgres.follow.problems import SourceError

_SAMPLE = (
    *("", " ", "a", "A", "b", "B", "i", "I", "z", "Z", "aa", "Aa", "ch", "cz", "ll", "lz", "v", "w", "y"),
    *("1", "10", "2", "1-1", "11", "a b", "a-b", "a_b", "a.b", "ab", "a'b", "_a", "-a", "$", "+", "@", "~"),
    *("é", "É", "ä", "å", "ñ", "ø", "ß", "ss", "côte", "coté", "œ", "ı", "İ", "č", "ł", "ǆ", "ﬁ", "€"),
    *("α", "Ω", "ΟΔΟΣ", "е", "ё", "Я", "א", "ع", "あ", "ア", "中", "文", "한", "😀"),
    *("Q1 Sales", "Q1 - Sales", "12 Main", "12 - Main"),
)
"""Strings on which locales, or versions of one, are known to disagree."""

_IN_CODE_POINT_ORDER = ("UTF8", "LATIN1", "SQL_ASCII")


class Collations:
    """The collations that a follower has seen."""

    def __init__(self) -> None:
        self._names: dict[Collation, str] = {}

    def name(self, collation: Collation | None) -> str:
        """Return the store's name for a collation."""
        return UNICODE if collation is None else self._names.get(collation) or _name(collation)

    def check(self, link: Link, tables: Iterable[Table]) -> list[str]:
        """Compare the collations of some tables with the source, each once; return all `doubts`."""
        for table in tables:
            columns = [*((x.name, x.collation) for x in table.columns), *table.generated_collations]
            for column, each in (("", table.collation), *columns):
                if each is not None and each not in self._names:
                    [[encoding]] = link.run("SHOW server_encoding")
                    name = _name(each, encoding)
                    is_exact = not each.has_rules and _agrees(link, each, name, encoding, table, column)
                    self._names[each] = name if is_exact else APPROXIMATE + name
        return list(self.doubts().values())

    def doubts(self) -> dict[str, str]:
        """Return the problem and the fix of each collation that is unavailable or has other rules."""
        found = {each.sql: doubt_about(name) for each, name in self._names.items()}
        return {sql: doubt for sql, doubt in found.items() if doubt}


def _name(collation: Collation, encoding: str = "UTF8") -> str:
    if collation.provider == "i":
        return f"{'icu' if collation.is_deterministic else LOOSE}:{collation.locale}"
    if collation.provider == "b" and collation.locale != "C":
        return f"builtin:{collation.locale}"
    order, ctype = (collation.collate, collation.ctype) if collation.provider == "c" else ("C", "C")
    if order in ("C", "POSIX") and encoding not in _IN_CODE_POINT_ORDER:
        return f"bytes:{encoding.replace('WIN', 'cp').replace('KOI8', 'koi8_')}:{ctype}"
    return f"libc:{order}:{ctype}"


def _version(link: Link, table: Table, column: str) -> str:
    if column:
        own = f"SELECT attcollation FROM pg_attribute WHERE attrelid = {table.oid}"
        own += f" AND attname = {literal(column)}"
        return link.run(f"SELECT pg_collation_actual_version(({own}))")[0][0]
    query = (
        "SELECT pg_database_collation_actual_version(oid) FROM pg_database WHERE datname = current_database()"
    )
    return link.run(query)[0][0]


def _agrees(link: Link, collation: Collation, name: str, encoding: str, table: Table, column: str) -> bool:
    """Compare the collation of a column, or without one that of the database."""
    if (rules := collation_named(name)) is None:
        return True  # Each host reports for itself that it lacks one.
    if rules.version and rules.version != _version(link, table, column):
        return False
    sample = [each for each in _SAMPLE if encoding == "UTF8" or each.isascii()]

    def sorted_by(collated: str) -> list[list[str]]:
        return link.run(f"""
            SELECT s, lower(s), upper(s)
            FROM (SELECT {collated} FROM unnest(ARRAY[{", ".join(map(literal, sample))}]) given) sample (s)
            ORDER BY s, s COLLATE "C"
        """)

    try:
        rows = sorted_by(f"given COLLATE {collation.sql}")
    except SourceError as error:
        if error.sqlstate != "42501":
            raise
        # Naming a collation needs a privilege on its schema, but a column confers it without one.
        try:
            rows = sorted_by(f"concat(given, (NULL::{table.sql}).{quoted(column)})")
        except SourceError:
            return False
    key, cases = rules.key or str.encode, {"lower": str.lower, "upper": str.upper} | rules.cases
    ordered = sorted(sample, key=lambda each: (key(each), each))
    return rows == [[each, cases["lower"](each), cases["upper"](each)] for each in ordered]
