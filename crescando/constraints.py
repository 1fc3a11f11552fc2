"""The constraints, indexes and generated keys that a table can declare.

They are immutable parts of a `TableSchema` and refer to tables and columns by name; the catalog updates them
when either is renamed. `crescando.client.integrity` enforces the constraints.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Literal, TypeVar

from msgspec import Struct
from msgspec.structs import force_setattr, replace

Action = Literal["no action", "restrict", "cascade", "set null"]
"""What happens to the rows that refer to a key when that key is deleted or changed."""

ACTIONS: tuple[Action, ...] = ("no action", "restrict", "cascade", "set null")

_QUOTED = re.compile(r"""'(?:[^']|'')*'|"((?:[^"]|"")*)\"""")
"""A string literal, or a quoted name, which is captured."""


def _as_tuple(owner: Struct, field: str) -> None:
    names = getattr(owner, field)
    force_setattr(owner, field, (names,) if isinstance(names, str) else tuple(names))


class Unique(Struct, frozen=True, array_like=True, tag="unique"):
    """No two rows have equal values in all `columns`. A row with NULL in one of them is exempt.

    Parameters
    ----------
    columns : str or sequence of str
    name : str
        The catalog assigns one if it is empty.
    is_enforced : bool
        If False, the constraint is only recorded.
    is_index : bool
        Whether it was declared by ``CREATE UNIQUE INDEX``.
    """

    columns: tuple[str, ...]
    name: str = ""
    is_enforced: bool = True
    is_index: bool = False

    def __post_init__(self) -> None:
        _as_tuple(self, "columns")


class Check(Struct, frozen=True, array_like=True, tag="check"):
    """A predicate that is true or NULL for every row.

    Parameters
    ----------
    expression : str
        A SQL expression on the row's columns. In the catalog, every column name is in double quotes.
    name, is_enforced
        As for `Unique`.
    is_valid : bool
        False if it was added as ``NOT VALID``, so that older rows may violate it.
    """

    expression: str
    name: str = ""
    is_enforced: bool = True
    is_valid: bool = True

    @property
    def columns(self) -> tuple[str, ...]:
        """The columns in the expression, in order of first use."""
        names = (found[1] for found in _QUOTED.finditer(self.expression))
        return tuple(dict.fromkeys(name.replace('""', '"') for name in names if name))


class ForeignKey(Struct, frozen=True, array_like=True, tag="foreign_key"):
    """The values of `columns` occur in another table. A row with NULL in one of them is exempt.

    Parameters
    ----------
    columns : str or sequence of str
    table : str
        The referenced table, which may be this one, or one that is created later.
    references : str or sequence of str
        Its primary key, which is the default, or the columns of one of its `Unique` constraints.
    on_delete, on_update : {"no action", "restrict", "cascade", "set null"}
    name, is_enforced, is_valid
        As for `Check`.
    is_deferred : bool
        Whether a transaction checks it at the commit instead of after each statement.
    """

    columns: tuple[str, ...]
    table: str
    references: tuple[str, ...] = ()
    on_delete: Action = "no action"
    on_update: Action = "no action"
    name: str = ""
    is_enforced: bool = True
    is_valid: bool = True
    is_deferred: bool = False

    def __post_init__(self) -> None:
        _as_tuple(self, "columns")
        _as_tuple(self, "references")


Constraint = Unique | Check | ForeignKey


class Reference(Struct, frozen=True, array_like=True):
    """An enforced foreign key as the referenced table records it; `table` is the one that declares it."""

    table: str
    key: ForeignKey


class Index(Struct, frozen=True, array_like=True):
    """A ``CREATE INDEX``, which is recorded for reflection and builds nothing.

    `elements` holds the SQL of its keys and `where` that of its predicate, with names quoted as in `Check`.
    """

    name: str
    elements: tuple[str, ...]
    where: str = ""

    @property
    def columns(self) -> tuple[str, ...]:
        """The columns that the index mentions."""
        return Check(" ".join((*self.elements, self.where))).columns


class Identity(Struct, frozen=True, array_like=True):
    """Generates the values of an integer column.

    Parameters
    ----------
    start, step : int
        The first value, and the difference between consecutive ones.
    is_always : bool
        Whether a supplied value is refused, as with ``GENERATED ALWAYS``.
    """

    start: int = 1
    step: int = 1
    is_always: bool = False


class ViewSource(Struct, frozen=True, array_like=True):
    """A table or view that a view's query names, with the `columns` that it uses and their type names.

    The query sees only these columns, so one that is added later changes neither ``*`` nor any name.
    """

    table: str
    columns: tuple[str, ...]
    types: tuple[str, ...]


def quoted(name: str) -> str:
    """Return a name in double quotes, as it appears in a `Check` or an `Index`."""
    return '"' + name.replace('"', '""') + '"'


Declared = TypeVar("Declared", bound=Constraint | Index)


def with_columns_renamed(declared: Declared, names: Mapping[str, str]) -> Declared:
    """Return a constraint or index after columns of its own table have been renamed."""
    tokens = {quoted(old): quoted(new) for old, new in names.items()}

    def rewritten(sql: str) -> str:
        return _QUOTED.sub(lambda found: tokens.get(found[0], found[0]), sql)

    changes: dict[str, object]
    if isinstance(declared, Check):
        changes = {"expression": rewritten(declared.expression)}
    elif isinstance(declared, Index):
        changes = {"elements": tuple(map(rewritten, declared.elements)), "where": rewritten(declared.where)}
    else:
        changes = {"columns": tuple(names.get(each, each) for each in declared.columns)}
    return replace(declared, **changes)
