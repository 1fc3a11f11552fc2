"""Match a file's columns to the table and to options, ignoring case and separators (see `find_name`)."""

from collections.abc import Callable, Collection, Mapping
from typing import Any

from crescando.errors import FileError
from crescando.files.base import Options, find_name
from crescando.schema import COLUMNS_MAX, ColumnDef, DataType, TableSchema
from crescando.sql.column_input import StringForm, form_of


class Columns:
    """The columns seen so far. `targets` maps each to its name in the table, or to None if it is ignored."""

    def __init__(self, table: str, existing: TableSchema | None, options: Options) -> None:
        self.table, self.existing, self._options = table, existing, options
        self.targets: dict[str, str | None] = {}
        self.repeated: set[str] = set()
        """Names that `add` received more than once."""

    def add(self, names: Collection[str]) -> list[str]:
        """Register columns, and return those that are new and not ignored."""
        new = [name for name in names if name not in self.targets]
        self.repeated.update(self.targets.keys() & names)
        self.targets |= dict.fromkeys(new)
        if len(self.targets) > COLUMNS_MAX:
            raise FileError(f"there are more than {COLUMNS_MAX:,} columns; split the file")
        ignored = {find_name(name, self.targets) for name in self._options.ignore} if new else set()
        known = dict.fromkeys(self.existing.column_names if self.existing else new)
        for name in (new := [name for name in new if name not in ignored]):
            if not name and not self.existing:
                raise FileError("a column has an empty name; rename it, or omit it with --ignore ''")
            target = find_name(name, known)
            if target is None or (self.existing and target in self.targets.values()):
                problem = "has no such column" if target is None else f"would get column {target!r} twice"
                raise FileError(
                    f"table {self.table!r} {problem}; rename it, or omit it with --ignore {name!r} "
                    f"(the table's columns are {', '.join(known)})",
                    column=name,
                )
            self.targets[name] = target
        return new

    def option[T](self, name: str, values: Mapping[str, T]) -> T | None:
        """Return a column's value of a per-column option."""
        return next((value for key, value in values.items() if find_name(key, self.targets) == name), None)

    def declared(self, name: str) -> DataType | None:
        """Return the type that the table or an option prescribes."""
        given = self.option(name, self._options.types)
        if self.existing is None:
            return given
        kind = self.existing.column(self.targets[name] or name).type
        if given not in (None, kind):
            raise FileError(f"the existing column is {kind.value}; omit its --type", column=name)
        return kind

    def form(self, name: str) -> StringForm | None:
        """Return the normal form of a string column of the existing table, if it has one."""
        return form_of(self.existing.column(self.targets[name] or name)) if self.existing else None

    def is_required(self, name: str) -> bool:
        """Return whether a column is NOT NULL."""
        if self.existing:
            return not self.existing.column(self.targets[name] or name).nullable
        return any(find_name(key, self.targets) == name for key in self._options.key)

    def schema(self, types: Mapping[str, DataType], is_empty: bool) -> TableSchema:
        """Return the schema of the table, given the types of the file's columns."""
        options = self._options
        if self.existing and is_empty and not self.targets:
            return self.existing  # JSON without rows has no names either.
        if not types:
            raise FileError("there are no columns to load; check the file and --ignore")
        named = {"key": options.key, "type": options.types, "date-format": options.date_formats}
        for option, names in (named | {"ignore": options.ignore}).items():
            known: Collection[str] = self.targets if option == "ignore" else types
            for name in names:
                if find_name(name, known) is None:
                    raise FileError(f"--{option} names {name!r}, but the columns are {', '.join(known)}")
        key = tuple(self.targets[find_name(name, types) or name] or name for name in options.key)
        if self.existing is None:
            columns = tuple(ColumnDef(name, kind, name not in key) for name, kind in types.items())
            return TableSchema(self.table, columns, key[0] if key else "", key)
        if key and set(key) != set(self.existing.declared_key):
            current = ", ".join(self.existing.declared_key) or "none"
            raise FileError(f"table {self.table!r} exists with another primary key ({current}); omit --key")
        for name in self.missing():
            if not self.existing.column(name).nullable:
                raise FileError("the column is NOT NULL but missing from the file; add it", column=name)
        return self.existing

    def missing(self) -> list[str]:
        """Return the columns of the existing table that the file lacks and that have no default."""
        return [each.name for each in self._absent() if not (each.default or each.identity or each.generated)]

    def defaulted(self) -> list[str]:
        """Return the columns that the file lacks and that a default or an identity fills."""
        return [each.name for each in self._absent() if each.default or each.identity or each.generated]

    def _absent(self) -> list[ColumnDef]:
        present = set(self.targets.values())
        return [each for each in self.existing.columns if each.name not in present] if self.existing else []


def first_failure(convert: Callable[[Any], object], array: Any) -> int:
    """Bisect for the first value on which `convert` raises ValueError; Arrow does not report it."""
    low, high = 0, len(array)
    while high - low > 1:
        middle = (low + high) // 2
        try:
            convert(array[low:middle])
            low = middle
        except ValueError:
            high = middle
    return low
