"""Finds a word that looks like the unit of an interval, but that PostgreSQL reads as an alias.

``SELECT now() - INTERVAL '2' HOURS`` is valid: it subtracts two seconds, and names the result ``hours``.
"""

import re
from collections.abc import Iterator, Sequence

from crescando.sql.dialects import INTERVAL_UNITS
from crescando.sql.lexicon import NUMERAL
from crescando.sql.tokens import Token

_FIELDS = ("year", "month", "day", "hour", "minute", "second")
_ALIASES = {unit + ending for unit in INTERVAL_UNITS for ending in ("", "s")}.difference(_FIELDS)


def misread_units(tokens: Sequence[Token]) -> Iterator[str]:
    """Yield a warning for each such word in a valid statement."""
    for keyword, amount, word in zip(tokens, tokens[1:], tokens[2:], strict=False):
        is_literal = amount.kind == "string" and keyword.is_word("interval")
        if is_literal and word.is_word(*_ALIASES) and re.fullmatch(rf"\s*[-+]?{NUMERAL}\s*", amount.value):
            yield (
                f"INTERVAL {amount.text} is a number of seconds, and {word.text} is only an alias; "
                "put the unit inside the quotes, or AS before the alias"
            )
