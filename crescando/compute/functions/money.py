"""The strings of PostgreSQL's ``money``, in dollars and cents."""

import re
from fractions import Fraction

from crescando.compute.functions.registry import define
from crescando.compute.functions.stored import checked, half_away
from crescando.compute.statement.functions import Cause

_AMOUNT = re.compile(r"\s*\$?\s*([-+(]?)\s*\$?\s*([0-9,]{0,40})(?:\.([0-9]{0,40}))?[\s)]*")


@define("money", "money_cents", "_: text -> int8")
def _cents(string: str) -> int | Cause:
    """The cents of an amount such as -$1,200.50 or 9.5."""
    if (found := _AMOUNT.fullmatch(string)) is None:
        return Cause.INVALID_CONVERSION
    sign, whole, fraction = found.groups("")
    cents = half_away(100 * Fraction(f"0{whole.replace(',', '')}.{fraction}0"))
    result: int | Cause = checked(-cents if sign in ("-", "(") else cents)
    return result


@define("money", "money_string", "_: int8 -> text", can_fail=False)
def _string(cents: int) -> str:
    """An amount as PostgreSQL prints it."""
    dollars, rest = divmod(abs(cents), 100)
    sign = "-" if cents < 0 else ""
    return f"{sign}${dollars:,}.{rest:02}"
