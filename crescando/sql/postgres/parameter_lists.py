"""Lets statements share a translation and a plan if they differ only in the lengths of lists of parameters.

Drivers write one parameter for each value. A statement is reduced to its *form*, in which one parameter
stands for each list:

- ``id IN ($1, $2, ...)`` becomes ``id = ANY ($1)``, and each execution passes an array.
- ``INSERT ... VALUES ($1, $2), ($3, $4), ...`` becomes ``VALUES ($1, $2), ($1, $2)``, and each execution
  passes a `RowValues`. The second row makes it a write of several rows, which has rules of its own.

If the form could have another meaning, or has an error, the statement is translated as it is written.
"""

import re
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from crescando.errors import PostgresError
from crescando.schema import TableSchema
from crescando.sql.bound import RowValues, Source, parsed_from
from crescando.sql.clock import CLOCK
from crescando.sql.lexer import PARAMETERS_MAX
from crescando.sql.postgres import oids
from crescando.sql.postgres.bulk_updates.cells import INTEGERS, KEY_TYPES, STRINGS, UnsuitedError
from crescando.sql.postgres.bulk_updates.condensing import CAST, PARAMETER, ROWS_MIN, TOKEN
from crescando.sql.postgres.bulk_updates.translation import CACHED_MAX, FORM_LENGTH_MAX, is_one_request
from crescando.sql.postgres.statements import Statement, Translated
from crescando.sql.postgres.system import SystemCatalog
from crescando.sql.postgres.writes import check_distinct
from crescando.sql.recent import RecentCache
from crescando.sql.routines import SystemSession
from crescando.sql.tree import Node

_CELL = rf"\s*+{PARAMETER}{CAST}\s*+"
_ROW = rf"\s*+\({_CELL}(?:,{_CELL})*+\)\s*+"
_FURTHER = f"{{{ROWS_MIN - 1},}}+"
_PART = re.compile(
    rf"(?i:values)(?P<rows>{_ROW}(?:,{_ROW}){_FURTHER})(?=(?i:on|returning)\b|;|\Z)"
    rf"|(?i:in)\s*+\((?P<items>{_CELL}(?:,{_CELL}){_FURTHER}\))|{TOKEN}",
    re.ASCII,
)
_ITEM = re.compile(rf"\$(\d++)({CAST})\s*+([,)])", re.ASCII)
_INSERT_HEAD = re.compile(r'(?i)\s*+insert\s++into\s(?:"[^"]*+"|(?!\b(?:select|values|with)\b)[^"\'$/-])*+')
"""Matches an INSERT up to its own VALUES."""

_CASTS = {
    f"::{name}": oid
    for oid, names in {
        oids.INT2: "smallint int2",
        oids.INT4: "integer int int4",
        oids.INT8: "bigint int8",
        oids.TEXT: "text",
        oids.VARCHAR: "varchar",
        oids.UUID: "uuid",
    }.items()
    for name in names.split()
}
"""The casts that the items of IN may have, since they only declare a type."""

_KINDS = "query", "insert", "update", "delete"


class _Form:
    """The `text` of a statement's form.

    Attributes
    ----------
    indexes : list of sequence of int
        For each of its parameters, those of the statement for which it stands.
    casts : dict of int to int
        The parameters that stand for the items of IN, with the type to which they are cast, or 0.
    columns : range
        The parameters that stand for the columns of VALUES.
    """

    def __init__(self, text: str) -> None:
        self.indexes: list[Sequence[int]] = []
        self.casts: dict[int, int] = {}
        self.columns = range(0)
        self._scalars: dict[str, str] = {}
        self.text = _PART.sub(self._replacement, text)
        used = [index for each in self.indexes for index in each]
        self.n_parameters = len(used)
        # The type of a parameter that occurs twice would depend on the order of its uses.
        is_each_used_once = sorted(used) == list(range(len(used))) and len(used) <= PARAMETERS_MAX
        if not (is_each_used_once and (self.casts or self.columns)) or len(self.text) > FORM_LENGTH_MAX:
            raise UnsuitedError

    def _replacement(self, found: re.Match[str]) -> str:
        match found.lastgroup:
            case "rows":
                return self._rows(found)
            case "items":
                numbers, casts, _ = zip(*_ITEM.findall(found["items"]), strict=True)
                parameter = self._parameter(numbers, casts)
                if casts[0] and casts[0].lower() not in _CASTS:
                    raise UnsuitedError
                self.casts[len(self.indexes) - 1] = _CASTS.get(casts[0].lower(), 0)
                return f"IN ({parameter}, {parameter})"
            case "parameter":
                if found[0] not in self._scalars:
                    self._scalars[found[0]] = self._parameter([found[0][1:]], [""])
                return self._scalars[found[0]]
            case "unread":
                raise UnsuitedError
        return found[0]

    def _rows(self, found: re.Match[str]) -> str:
        numbers, casts, ends = zip(*_ITEM.findall(found["rows"]), strict=True)
        width, head = ends.index(")") + 1, _INSERT_HEAD.match(found.string)
        if not head or head.end() != found.start() or ends != ends[:width] * (len(ends) // width):
            raise UnsuitedError
        self.columns = range(len(self.indexes), len(self.indexes) + width)
        row = ", ".join(
            self._parameter(numbers[at::width], casts[at::width]) + casts[at] for at in range(width)
        )
        return f"VALUES ({row}), ({row}) "

    def _parameter(self, numbers: Sequence[str], casts: Sequence[str]) -> str:
        if len(set(casts)) > 1:
            raise UnsuitedError
        self.indexes.append([int(each) - 1 for each in numbers])
        return f"${len(self.indexes)}"


class _Expansion(Struct):
    """Runs the translation of a form with the parameters of one statement; see `Translated.expansion`."""

    shared: Translated
    form: _Form
    keys: Sequence[Sequence[int]]
    """The columns of the form in which no two rows may agree."""

    def _own(self, parameters: Sequence[Any]) -> list[Any]:
        lists = self.form.casts
        return [
            [parameters[index] for index in each] if at in lists else parameters[each[0]]
            for at, each in enumerate(self.form.indexes)
        ]

    def source_for(self, parameters: Sequence[Any]) -> Source:
        shared = self.shared
        return shared.source_for(self._own(parameters)) if shared.specialized else shared.source

    def bind(
        self, parameters: Sequence[Any], session: SystemSession | None
    ) -> Sequence[Any] | dict[Any, Any]:
        own, indexes, n_columns = self._own(parameters), self.form.indexes, len(self.form.columns)
        if not n_columns:
            return self.shared.bind(own, session)
        others = own[n_columns:]  # The rows precede all other parameters.
        cells = zip(*([parameters[index] for index in each] for each in indexes[:n_columns]), strict=True)
        rows = [self.shared.bind([*each, *others], session) for each in cells]
        for key in self.keys:
            check_distinct(list(zip(*(indexes[at] for at in key), strict=True)), list(parameters))
        return (*rows[0], RowValues(rows))


class ParameterLists:
    """Translates the statements with lists of parameters for all connections."""

    def __init__(self, system: SystemCatalog | None) -> None:
        self._system, self._shared = system, RecentCache[Translated](CACHED_MAX)

    def translate(
        self, text: str, schemas: Mapping[str, TableSchema], declared: tuple[int, ...]
    ) -> Translated | None:
        """Return None for any other statement, and for one with an error."""
        try:
            return self._translate(_Form(text), schemas, declared)
        except UnsuitedError, PostgresError:
            return None

    def _translate(
        self, form: _Form, schemas: Mapping[str, TableSchema], declared: Sequence[int]
    ) -> Translated:
        if len(declared) > form.n_parameters:
            raise UnsuitedError
        given = [0 if each == oids.UNKNOWN else each for each in declared]
        given += [0] * (form.n_parameters - len(given))
        lists = {*form.casts, *form.columns}
        own = [0 if at in lists else given[each[0]] for at, each in enumerate(form.indexes)]
        inferred = list(self._bound(form.text, own, schemas).parameter_oids)
        for at in lists:
            context = inferred[at]
            if cast := form.casts.get(at):
                inferred[at] = cast
            kinds = {given[index] or inferred[at] for index in form.indexes[at]}
            own[at] = _widest(kinds)
            if at in form.casts:
                is_narrowed = cast and _widest({*kinds, cast}) != cast
                if is_narrowed or _family(own[at]) != _family(context) or own[at] not in KEY_TYPES:
                    raise UnsuitedError
                own[at] = oids.TYPES[own[at]].array_oid
        shared = self._bound(form.text, own, schemas, frozenset(form.casts), has_rows=bool(form.columns))
        for at, indexes in enumerate(form.indexes):
            for index in indexes:
                given[index] = given[index] or (inferred[at] if at in lists else shared.parameter_oids[at])
        if not any(shared.used.values()):
            raise UnsuitedError
        keys = [x.args[0][0] for x in shared.checks if isinstance(x, partial) and x.func is check_distinct]
        if form.columns:
            checks = [x for x in shared.checks if not (isinstance(x, partial) and x.func is check_distinct)]
            if not all(at in form.columns for key in keys for at in key):
                raise UnsuitedError
            shared = replace(shared, checks=checks)
        expansion = _Expansion(shared, form, keys)
        return replace(shared, parameter_oids=tuple(given), expansion=expansion, is_direct=False)

    def _bound(
        self,
        text: str,
        declared: Sequence[int],
        schemas: Mapping[str, TableSchema],
        arrays: frozenset[int] = frozenset(),
        *,
        has_rows: bool = False,
    ) -> Translated:
        """Translate a form, in which the parameters `arrays` replace their lists."""
        _, zone, _, path = CLOCK.get()
        key = text, tuple(declared), arrays, has_rows, zone, path
        if (known := self._shared.get(key)) is not None and known.is_current(schemas):
            return known
        if (statement := Statement(text)).kind not in _KINDS:
            raise UnsuitedError
        for node in list(statement._body.walk()) if arrays else ():
            first = node.expressions[0] if node.key == "in" and node.expressions else node
            if node.key == "in" and first.key == "placeholder" and first.value in arrays:
                array = Node("any", this=Node("paren", this=first))
                node.key, node.value, node.args = "eq", "=", {"this": node.this, "expression": array}
        translated, _ = statement.bound(schemas, declared, self._system)
        if (
            translated.reads_session
            or translated.mirrors
            or (has_rows and not _takes_rows(translated, schemas))
        ):
            raise UnsuitedError
        self._shared.put(key, translated)
        return translated


def _takes_rows(insert: Translated, schemas: Mapping[str, TableSchema]) -> bool:
    """Return whether an INSERT has a plan that accepts `RowValues`."""
    is_plain = is_one_request(replace(insert, derived=()), schemas) and not insert.unused
    return is_plain and parsed_from(insert.source).tree.key == "insert"


def _family(oid: int) -> object:
    return next((each for each in (INTEGERS, STRINGS) if oid in each), oid)


def _widest(kinds: set[int]) -> int:
    """Return the type that holds the values of some others as they are."""
    if kinds.issubset(INTEGERS):
        return max(kinds, key=INTEGERS.index)
    if len(kinds) > 1:
        raise UnsuitedError
    return min(kinds)
