"""What the grammars of SQL, of stored queries and of expression strings disagree on."""

from collections.abc import Mapping
from copy import replace
from enum import IntEnum

from msgspec import Struct

from crescando.errors import PostgresError, SqlError, StatementError
from crescando.sql.lexicon import POSTGRES_LEXICON, STORE_LEXICON, Lexicon


class Level(IntEnum):
    """How tightly an operator binds."""

    ANY = 0
    OR = 1
    AND = 2
    NOT = 3
    IS = 4
    EQUALITY = 5
    ORDERING = 6
    LIKE = 7
    OTHER = 8
    SUM = 9
    PRODUCT = 10
    POWER = 11
    ZONE = 12
    SIGN = 13
    ATOM = 14


class Dialect(Struct, frozen=True):
    """A grammar.

    Attributes
    ----------
    name : str
        ``"postgres"`` or ``"crescando"``.
    lexicon : Lexicon
        The rules of the lexer.
    reserved : frozenset
        The words that are names only in double quotes or after a dot.
    levels : mapping
        The level of each infix or postfix operator.
    unchained : frozenset
        The levels whose operators cannot follow each other without parentheses.
    nesting_max : int
        The deepest nesting of parentheses, CASE and prefix operators.
    tokens_max : int
        The most tokens in a statement. INSERT rows of constants do not count.
    has_queries : bool
        False for an expression string.
    """

    name: str
    lexicon: Lexicon
    reserved: frozenset[str]
    levels: Mapping[str, Level]
    unchained: frozenset[Level]
    nesting_max: int
    tokens_max: int
    has_queries: bool = True

    @property
    def is_postgres(self) -> bool:
        """Whether this is PostgreSQL's dialect."""
        return self.name == "postgres"

    def error(self, message: str, text: str, start: int, sqlstate: str = "42601") -> StatementError:
        """Return an error at an offset of a statement, of the class that the dialect raises."""
        if self.is_postgres:
            return PostgresError(sqlstate, message, position=start + 1)
        return SqlError(message, text, start, sqlstate)


def _words(words: str) -> frozenset[str]:
    return frozenset(words.split())


_LEVELS = {
    "or": Level.OR,
    "and": Level.AND,
    **dict.fromkeys(("is", "isnull", "notnull"), Level.IS),
    **dict.fromkeys(("=", "==", "<>", "!="), Level.EQUALITY),
    **dict.fromkeys(("<", "<=", ">", ">="), Level.ORDERING),
    **dict.fromkeys(("between", "in", "like", "ilike", "similar"), Level.LIKE),
    "||": Level.OTHER,
    **dict.fromkeys("+-", Level.SUM),
    **dict.fromkeys("*/%", Level.PRODUCT),
    "collate": Level.ZONE,
}

CRESCANDO = Dialect(
    "crescando",
    STORE_LEXICON,
    _words(
        "all and any as asc between case cast collate cross default desc distinct else end except false "
        "fetch for from group having ilike in inner intersect into is join lateral like limit not null "
        "offset on or order outer qualify returning select set tablesample then true union using values "
        "when where with"
    ),
    {**_LEVELS, **dict.fromkeys(("glob", "regexp"), Level.LIKE)},
    frozenset(),
    nesting_max=32,
    tokens_max=100_000,
)
"""The store's grammar, in which the catalog keeps views. No statement of a user is read with it."""

EXPRESSION = replace(
    CRESCANDO,
    reserved=_words("and as between case else end false from in like not null or then true when"),
    levels={
        word: level
        for word, level in CRESCANDO.levels.items()
        if word not in ("isnull", "notnull", "similar", "collate", "glob", "regexp")
    },
    # Python would read 0 < a < 1 differently.
    unchained=frozenset({Level.EQUALITY, Level.ORDERING, Level.LIKE}),
    tokens_max=1_000,  # Each costs about 20 µs in a scan.
    has_queries=False,
)
"""The strings of the table API, in which a column named ``order`` needs no quotes."""

POSTGRES = Dialect(
    "postgres",
    POSTGRES_LEXICON,
    _words(
        "all analyse analyze and any array as asc asymmetric authorization binary both case cast check "
        "collate column concurrently constraint create cross current_catalog current_date current_role "
        "current_time current_timestamp current_user default deferrable desc distinct do else end except "
        "false fetch for foreign from full grant group having ilike in initially inner intersect into is "
        "isnull join lateral leading left like limit localtime localtimestamp natural not notnull null "
        "offset on only or order outer overlaps placing primary references returning right select "
        "session_user similar some symmetric table tablesample then to trailing true union unique user "
        "using variadic when where window with"
    ),
    {**_LEVELS, **dict.fromkeys(("<", "<=", ">", ">="), Level.EQUALITY), "^": Level.POWER},
    frozenset({Level.EQUALITY}),
    nesting_max=100,
    tokens_max=1_000_000,
)

SYSTEM_SCHEMAS = ("pg_catalog", "information_schema")
INTERVAL_UNITS = _words("year quarter month week day hour minute second millisecond microsecond")
