"""The constraints, indexes and generated keys that a table can declare.

They are immutable parts of a `TableSchema` and refer to tables and columns by name; the catalog updates them
when either is renamed. `crescando.client.integrity` enforces the constraints.
"""

import re
from collections.abc import Callable, Mapping
from typing import Literal

from msgspec import Struct
from msgspec.structs import force_setattr, replace

Action = Literal["no action", "restrict", "cascade", "set null", "set default"]
"""What happens to the rows that refer to a key when that key is deleted or changed."""

ACTIONS: tuple[Action, ...] = ("no action", "restrict", "cascade", "set null", "set default")

_QUOTED = re.compile(r"""'(?:[^']|'')*'|"((?:[^"]|"")*)\"""")
"""A string literal, or a quoted name, which is captured."""

_NAME = re.compile(r'"(?:[^"]|"")*"')
_ORDER = re.compile(r"(?i)(?: (?:asc|desc))?(?: nulls (?:first|last))?\Z")


def columns_in(*expressions: str) -> tuple[str, ...]:
    """Return the columns of stored expressions, in order of first use."""
    names = (found[1] for sql in expressions for found in _QUOTED.finditer(sql))
    return tuple(dict.fromkeys(name.replace('""', '"') for name in names if name))


def _as_tuple(owner: Struct, field: str) -> None:
    names = getattr(owner, field)
    force_setattr(owner, field, (names,) if isinstance(names, str) else tuple(names))


class Unique(Struct, frozen=True, array_like=True, weakref=True, tag="unique"):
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
    is_deferred, is_deferrable : bool
        As for `ForeignKey`.
    are_nulls_distinct : bool
        If False, NULL equals NULL, so that no row is exempt.
    elements, where, method, classes, included
        Set by SQL, as for an index. If there are `elements`, they are the key and `columns` is derived: it
        has all columns that they and `where` mention.
    """

    columns: tuple[str, ...]
    name: str = ""
    is_enforced: bool = True
    is_index: bool = False
    is_deferred: bool = False
    is_deferrable: bool = False
    are_nulls_distinct: bool = True
    elements: tuple[str, ...] = ()
    where: str = ""
    method: str = ""
    classes: tuple[str, ...] = ()
    included: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        _as_tuple(self, "columns")
        force_setattr(self, "is_deferrable", self.is_deferrable or self.is_deferred)
        if self.elements or self.where:
            force_setattr(self, "elements", tuple(self.index.elements))
            force_setattr(self, "columns", columns_in(*self.elements, self.where))

    @property
    def index(self) -> Index:
        """The index that PostgreSQL would create for it."""
        elements = self.elements or tuple(map(quoted, self.columns))
        return Index(self.name, elements, self.where, self.method, self.classes, self.included)

    @property
    def is_on_columns(self) -> bool:
        """Whether it has neither an expression nor a predicate, so that `columns` identify a row."""
        return not self.elements or (not self.where and all(self.index.key_columns))

    @property
    def key(self) -> Key:
        """What must be unique."""
        return self.columns if self.are_nulls_distinct and self.is_on_columns else self


Key = tuple[str, ...] | Unique
"""The values by which rows are compared: columns, or a unique constraint that computes them."""


class Check(Struct, frozen=True, array_like=True, weakref=True, tag="check"):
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
        return columns_in(self.expression)


class ForeignKey(Struct, frozen=True, array_like=True, tag="foreign_key"):
    """The values of `columns` occur in another table. A row with NULL in one of them is exempt.

    Parameters
    ----------
    columns : str or sequence of str
    table : str
        The referenced table, which may be this one, or one that is created later.
    references : str or sequence of str
        Its primary key, which is the default, or the columns of one of its `Unique` constraints.
    on_delete, on_update : {"no action", "restrict", "cascade", "set null", "set default"}
    name, is_enforced, is_valid
        As for `Check`.
    is_deferred : bool
        Whether a transaction checks it at the commit instead of after each statement.
    is_deferrable : bool
        Whether ``SET CONSTRAINTS`` can change that. It is implied by `is_deferred`.
    is_match_full : bool
        Whether a row must have NULL in either all or none of `columns`.
    cleared : tuple of str
        The columns that `on_delete` sets to NULL or to their defaults, if not all.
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
    is_deferrable: bool = False
    is_match_full: bool = False
    cleared: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        for field in ("columns", "references", "cleared"):
            _as_tuple(self, field)
        force_setattr(self, "is_deferrable", self.is_deferrable or self.is_deferred)


Constraint = Unique | Check | ForeignKey


class Reference(Struct, frozen=True, array_like=True):
    """An enforced foreign key as the referenced table records it; `table` is the one that declares it."""

    table: str
    key: ForeignKey


class Index(Struct, frozen=True, array_like=True):
    """A ``CREATE INDEX``, which is recorded for reflection, and lets storage index its first key at once.

    `elements` holds the SQL of its keys and `where` that of its predicate, with names quoted as in `Check`.
    A key may end with its sort order. `method` is empty for a B-tree. `classes` is empty, or has the operator
    class or an empty string for each key. `included` has the columns of ``INCLUDE``.
    """

    name: str
    elements: tuple[str, ...]
    where: str = ""
    method: str = ""
    classes: tuple[str, ...] = ()
    included: tuple[str, ...] = ()

    @property
    def columns(self) -> tuple[str, ...]:
        """The columns that the index mentions."""
        return columns_in(*self.elements, self.where, *map(quoted, self.included))

    @property
    def keys(self) -> tuple[str, ...]:
        """The SQL of each key, without its sort order."""
        return tuple(_ORDER.sub("", each, count=1) for each in self.elements)

    @property
    def key_columns(self) -> tuple[str, ...]:
        """The column of each key, or an empty string for an expression."""
        return tuple(columns_in(each)[0] if _NAME.fullmatch(each) else "" for each in self.keys)


class Identity(Struct, frozen=True, array_like=True):
    """Generates the values of an integer column.

    Parameters
    ----------
    start, step : int
        The first value, and the difference between consecutive ones.
    is_always : bool
        Whether a supplied value is refused, as with ``GENERATED ALWAYS``.
    minimum, maximum : int or None
        Bounds on the generated values, besides those of the column's type.
    cycles : bool
        Whether the values continue at one bound after they have reached the other.
    cache : int
        The declared ``CACHE``. It is only recorded.
    """

    start: int = 1
    step: int = 1
    is_always: bool = False
    minimum: int | None = None
    maximum: int | None = None
    cycles: bool = False
    cache: int = 1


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


def mentions(declared: Constraint | Index, column: str) -> bool:
    """Return whether a constraint or index is dropped together with a column of its table."""
    return column in (declared.index if isinstance(declared, Unique) else declared).columns


def expressions_of(declared: Constraint | Index) -> tuple[str, ...]:
    """Return the SQL that a constraint or index stores."""
    if isinstance(declared, Unique | Index):
        return (*declared.elements, declared.where) if declared.where else declared.elements
    return (declared.expression,) if isinstance(declared, Check) else ()


def with_expressions[Declared: Constraint | Index](
    declared: Declared, change: Callable[[str], str]
) -> Declared:
    """Return a constraint or index with a function applied to each of `expressions_of` it."""
    changes: dict[str, object] = {}
    if isinstance(declared, Check):
        changes = {"expression": change(declared.expression)}
    elif isinstance(declared, Unique | Index):
        where = declared.where and change(declared.where)
        changes = {"elements": tuple(map(change, declared.elements)), "where": where}
    return replace(declared, **changes)


def renamed_in(sql: str, names: Mapping[str, str]) -> str:
    """Return a stored expression after columns have been renamed."""
    tokens = {quoted(old): quoted(names[old]) for old in columns_in(sql) if old in names}
    return _QUOTED.sub(lambda found: tokens.get(found[0], found[0]), sql)


def with_columns_renamed[Declared: Constraint | Index](
    declared: Declared, names: Mapping[str, str]
) -> Declared:
    """Return a constraint or index after columns of its own table have been renamed."""
    fields = {"columns", "included", "cleared"}.intersection(declared.__struct_fields__)
    lists = {field: tuple(names.get(x, x) for x in getattr(declared, field)) for field in fields}
    return with_expressions(replace(declared, **lists), lambda sql: renamed_in(sql, names))
