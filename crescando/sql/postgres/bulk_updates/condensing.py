"""Reduces the text of a bulk update to its one-row form. Patterns read the lists, without a parser."""

import re
from collections.abc import Sequence

from crescando.sql.lexer import PARAMETERS_MAX
from crescando.sql.lexicon import ESCAPED, NUMERAL, STRING
from crescando.sql.postgres.bulk_updates.cells import Cells, UnsuitedError

ROWS_MIN = 8
"""A shorter list stays as it is written."""

_COMMENT = r"--[^\r\n]*+|/\*(?:[^*/]++|\*(?!/)|/(?!\*))*+\*/"
_QUOTED = r'"(?:[^"]++|"")++"'
_NAME = rf"(?:[A-Za-z_]\w*+|{_QUOTED})"
_COLUMN = rf"{_NAME}(?:\.{_NAME})*+"
PARAMETER = r"\$[1-9][0-9]{0,4}+"
_VALUE = rf"(?:-?{NUMERAL}|{PARAMETER}|{STRING}|{ESCAPED}|(?i:null|true|false))"
_TYPE = (
    r"(?i:(?:varchar|character varying)\(\d++\)|[a-z]\w*+(?: precision| varying| with(?:out)? time zone)?)"
)
CAST = rf"(?:::{_TYPE}){{0,2}}"
_CELL = _VALUE + CAST
_FURTHER = f"{{{ROWS_MIN - 1},}}+"
_RESULT = rf"\s++(?i:then)\s++{_CELL}\s++"
_ROW = rf"\(\s*+{_CELL}(?:\s*+,\s*+{_CELL})*+\s*+\)"

_CASE = (
    rf"(?P<case>(?i:case)\s++(?:{_COLUMN}\s++)??)"
    rf"(?P<branches>(?i:when)\s++(?P<head>\(?{_COLUMN}\s*+=\s*+|){_CELL}(?P<tail>\)?){_RESULT}"
    rf"(?:(?i:when)\s++(?P=head){_CELL}(?P=tail){_RESULT}){_FURTHER})(?=(?i:else|end)\b)"
)
_VALUES = rf"(?i:values)\s*+(?P<rows>{_ROW}(?:\s*+,\s*+{_ROW}){_FURTHER})(?=\s*+\))"
_IN = rf"(?i:in)\s*+\((?P<items>\s*+{_CELL}(?:\s*+,\s*+{_CELL}){_FURTHER}\s*+\))"

_START = re.compile(
    rf"(?:\s++|{_COMMENT})*+(?i:(?:explain\s*+(?:\([\w\s,]*+\)\s*+|(?:analyze|verbose)\s++)*+)?update)\b",
    re.ASCII,
)
TOKEN = (
    rf"(?P<parameter>{PARAMETER})(?![\w$])"
    rf"|{ESCAPED}|{STRING}|{_QUOTED}|{_COMMENT}|\w[\w$]*+|(?P<unread>\$|/\*|[^\0-\x7f])"
)
"""Matches a parameter, or a token within which neither a parameter nor a list can begin."""

_PART = re.compile(rf"{_CASE}|{_VALUES}|{_IN}|{TOKEN}", re.ASCII)

_BRANCH = re.compile(
    rf"(?i:when)\s++(?:\(?{_COLUMN}\s*+=\s*+)?({_VALUE})({CAST})\)?\s++(?i:then)\s++({_VALUE})({CAST})",
    re.ASCII,
)
_ITEM = re.compile(rf"({_VALUE})({CAST})\s*+([,)])", re.ASCII)
_WITHOUT_DEFAULT = re.compile(r"(?i:(?:else\s++null\s++)?end)\b", re.ASCII)


class OneRowForm:
    """The `text` of the one-row form of a statement, and the `cells` of each of its parameters.

    Attributes
    ----------
    lists : set of int
        The parameters that stand for lists. Each other one is a parameter of the statement.
    n_parameters : int
        The highest number of a parameter in the statement.
    """

    def __init__(self, text: str) -> None:
        if not _START.match(text) or "\0" in text:
            raise UnsuitedError
        self.cells: list[Cells] = []
        self.lists: set[int] = set()
        self._scalars: dict[str, str] = {}
        self._has_values = False
        self.text = _PART.sub(self._replacement, text)
        if not self._has_values:
            raise UnsuitedError
        numbers = [int(x[1:]) for each in self.cells for x in each.sources if x[0] == "$"]
        self.n_parameters = max(numbers, default=0)
        if self.n_parameters > PARAMETERS_MAX:
            raise UnsuitedError

    def _replacement(self, found: re.Match[str]) -> str:
        match found.lastgroup:
            case "branches":
                return self._branch(found)
            case "rows":
                return f"VALUES ({self._row(found['rows'])})"
            case "items":
                sources, casts, _ = zip(*_ITEM.findall(found["items"]), strict=True)
                return f"IN ({self._list(sources, casts)})"
            case "parameter":
                return self._scalar(found[0])
            case "unread":
                raise UnsuitedError
        return found[0]

    def _branch(self, found: re.Match[str]) -> str:
        self._has_values = True
        keys, key_casts, results, casts = zip(*_BRANCH.findall(found["branches"]), strict=True)
        is_closed = bool(_WITHOUT_DEFAULT.match(found.string, found.end()))
        key, result = self._list(keys, key_casts), self._list(results, casts, have_one_type=is_closed)
        return f"{found['case']}WHEN {found['head']}{key}{found['tail']} THEN {result} "

    def _row(self, rows: str) -> str:
        self._has_values = True
        sources, casts, ends = zip(*_ITEM.findall(rows), strict=True)
        width = ends.index(")") + 1
        if ends != ends[:width] * (len(ends) // width):
            raise UnsuitedError
        columns = [
            self._list(sources[at::width], casts[at::width], have_one_type=True) for at in range(width)
        ]
        return ", ".join(columns)

    def _list(self, sources: Sequence[str], casts: Sequence[str], *, have_one_type: bool = False) -> str:
        self.lists.add(len(self.cells))
        self.cells.append(cells := Cells(sources, casts, have_one_type))
        return f"${len(self.cells)}{cells.cast}"

    def _scalar(self, source: str) -> str:
        if source not in self._scalars:
            self.cells.append(Cells([source], [""]))
            self._scalars[source] = f"${len(self.cells)}"
        return self._scalars[source]
