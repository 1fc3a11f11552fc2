"""Sequences, and the catalog's rules for them.

A sequence is the counter of a column with an `Identity`. That column belongs to its *host*: the table of a
serial or identity column, or the entry without rows that CREATE SEQUENCE makes. Stored SQL refers to a
sequence by its stored name, as in ``nextval('sales.numbers')``. The column of an entry is declared as serial
while a table's column owns it.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import count
from typing import NamedTuple

from msgspec.structs import replace

from crescando.catalog.constraints import Identity
from crescando.catalog.names import SEQUENCE_ENTRY
from crescando.catalog.originals import after_respelling, after_sequence_rename
from crescando.errors import Refused, RefusedError, SpecError
from crescando.schema import ColumnDef, DataType, TableSchema

SERIALS = {DataType.INT16: "smallserial", DataType.INT32: "serial", DataType.INT64: "bigserial"}
"""The `ColumnDef.declared` of a serial column."""

FUNCTIONS = {
    "nextval": (1,),
    "currval": (1,),
    "lastval": (0,),
    "setval": (2, 3),
    "sequence_last_value": (1,),
    "sequence_is_called": (1,),
}
"""The numbers of arguments of each function. The first argument is a stored name."""

CALLS = {**FUNCTIONS, "sequence_named": (1,), "serial_sequence": (2,)}
"""The same with two functions that resolve names which a statement computes."""

_NAME_BYTES_MAX = 63
_BITS = {DataType.INT8: 8, DataType.INT16: 16, DataType.INT32: 32}
_STRING = r"'(?:[^']|'')*+'"
_USE = re.compile(rf"""(?i)\b({"|".join(FUNCTIONS)})\s*\(\s*({_STRING})\s*([,)])|{_STRING}|"[^"]*+\"""")
_MENTION = re.compile(r"(?i)val\s*\(|sequence_")


class Sequence(NamedTuple):
    """A sequence. Its data type is that of `column`."""

    host: TableSchema
    column: ColumnDef

    @property
    def is_entry(self) -> bool:
        """Whether it has a catalog entry of its own."""
        return bool(self.host.view)

    @property
    def local_name(self) -> str:
        """The name within the schema of its host."""
        if self.is_entry:
            return self.host.local_name
        return self.column.sequence or _default_name(self.host.local_name, self.column.name)

    @property
    def name(self) -> str:
        """The stored name."""
        return self.host.namespace.prefix + self.local_name

    @property
    def key(self) -> tuple[int, int]:
        """The ids of its counter."""
        return self.host.shared_id, self.column.id

    @property
    def options(self) -> Identity:
        """The options as they were declared; see also `bounds`."""
        assert self.column.identity is not None
        return self.column.identity

    @property
    def bounds(self) -> tuple[int, int]:
        """MINVALUE and MAXVALUE."""
        return bounds_of(self.options, self.column.type)

    def state(self, counters: Mapping[tuple[int, int], tuple[int, bool]]) -> tuple[int, bool]:
        """Return ``last_value`` and ``is_called``, given the result of `Sequences.counter_states`."""
        (low, high), step = self.bounds, self.options.step
        last, is_called = counters.get(self.key, (self.options.start, False))
        # A returned reserve can leave the counter before its bounds, and a restart just after them.
        other = last + step if is_called else last - step
        return (
            (other, not is_called) if low <= other <= high and not low <= last <= high else (last, is_called)
        )


def counter_key(table: TableSchema, column: ColumnDef) -> tuple[int, int]:
    """Return the ids of the counter from which a column with an identity takes its values."""
    return (table.shared_id, column.id) if column.sequence_id < 0 else (column.sequence_id, 0)


def sequence_name(table: TableSchema, column: ColumnDef) -> str:
    """Like `counter_key`, but return the stored name of the sequence."""
    return Sequence(table, column).name if column.sequence_id < 0 else sequences_in(column.default)[0]


def range_of(kind: DataType) -> tuple[int, int]:
    """Return the least and the greatest value of an integer type."""
    limit = 1 << (_BITS.get(kind, 64) - 1)
    return -limit, limit - 1


def bounds_of(options: Identity, kind: DataType) -> tuple[int, int]:
    """Return MINVALUE and MAXVALUE. Their defaults include the start, which old stores need."""
    least, greatest = range_of(kind)
    low, high = (min(1, options.start), greatest) if options.step > 0 else (least, max(-1, options.start))
    return (
        low if options.minimum is None else max(least, options.minimum),
        high if options.maximum is None else min(greatest, options.maximum),
    )


def check_options(options: Identity, kind: DataType) -> None:
    """Raise `SpecError` unless the options suit each other and an integer type."""
    least, greatest = range_of(kind)
    for name, bound in (("MAXVALUE", options.maximum), ("MINVALUE", options.minimum)):
        if bound is not None and not (type(bound) is int and least <= bound <= greatest):
            raise SpecError(f"{name} ({bound!r:.40}) is out of range for type {kind.value}", sqlstate="22023")
    if not options.step:
        raise SpecError("INCREMENT must not be zero", sqlstate="22023")
    if type(options.cache) is not int or not 0 < options.cache < 1 << 63 or type(options.cycles) is not bool:
        raise SpecError("CACHE must be greater than zero, and CYCLE a boolean", sqlstate="22023")
    low, high = bounds_of(options, kind)
    if low >= high:
        raise SpecError(f"MINVALUE ({low}) must be less than MAXVALUE ({high})", sqlstate="22023")
    check_within("START", options.start, options, kind)


def check_within(what: str, value: int, options: Identity, kind: DataType) -> None:
    """Raise `SpecError` unless a value lies between MINVALUE and MAXVALUE."""
    low, high = bounds_of(options, kind)
    if not low <= value <= high:
        problem = f"less than MINVALUE ({low})" if value < low else f"greater than MAXVALUE ({high})"
        raise SpecError(f"{what} value ({value}) cannot be {problem}", sqlstate="22023")


def _default_name(table: str, column: str, suffix: str = "seq") -> str:
    """Shorten the longer part until the name is a valid identifier, as PostgreSQL does."""
    while len((name := f"{table}_{column}_{suffix}").encode()) > _NAME_BYTES_MAX:
        is_longer = len(table.encode()) > len(column.encode())
        table, column = (table[:-1], column) if is_longer else (table, column[:-1])
    return name


def sequences_of(tables: Iterable[TableSchema]) -> Iterator[Sequence]:
    """Yield the sequences that these entries host."""
    for table in tables:
        for column in table.columns:
            if column.identity and column.has_sequence and not table.is_hidden:
                yield Sequence(table, column)


def find_sequence(catalog: Mapping[str, TableSchema], name: str) -> Sequence | None:
    """Return the sequence with a stored name."""
    if entry := catalog.get(SEQUENCE_ENTRY + name):
        return next(sequences_of([entry]), None)
    hosts: Iterable[TableSchema] = catalog.values()
    if not name.endswith("_seq"):  # Any other name is recorded, which is far cheaper to test.
        hosts = [table for table in hosts for column in table.columns if column.sequence]
    return next((each for each in sequences_of(hosts) if each.name == name), None)


def owned_by(table: TableSchema, column: ColumnDef) -> list[str]:
    """Return the stored names of the sequences that are dropped with a column."""
    return [Sequence(table, column).name, *column.owns] if column.has_sequence else list(column.owns)


# Stored SQL


def _quoted(name: str) -> str:
    return "'" + name.replace("'", "''") + "'"


def _name_in(use: re.Match[str]) -> str:
    return use[2][1:-1].replace("''", "'")


def nextval_sql(name: str) -> str:
    """Return the default that takes the values of a sequence."""
    return f"nextval({_quoted(name)})"


def calls_in(sql: str) -> list[tuple[str, str]]:
    """Return the function and the sequence of each call in a stored expression or query."""
    return [(x[1].lower(), _name_in(x)) for x in _USE.finditer(sql) if x[1]]


def sequences_in(sql: str) -> list[str]:
    """Return the sequence of each call in a stored expression or query."""
    return [name for _, name in calls_in(sql)] if sql and _MENTION.search(sql) else []


def with_calls_as_columns(default: str) -> str:
    """Replace the calls of ``nextval`` by the columns ``"0"``, ``"1"`` and so on."""
    numbers = count()
    return _USE.sub(
        lambda x: f'"{next(numbers)}"' if x[1] and x[1].lower() + x[3] == "nextval)" else x[0], default
    )


def used_sequences(table: TableSchema) -> set[str]:
    """Return the sequences that an entry's query and defaults name."""
    parts = [
        table.view,
        *(x.default for x in table.columns),
        *(x.domain.default for x in table.columns if x.domain),
    ]
    return set(sequences_in(" ".join(parts)))


def with_sequences_renamed(table: TableSchema, names: Mapping[str, str]) -> TableSchema:
    """Return an entry whose SQL and columns refer to sequences by their new stored names."""

    def call(use: re.Match[str]) -> str:
        new = use[1] and names.get(_name_in(use))
        return f"{use[1]}({_quoted(new)}{use[3]}" if new else use[0]

    def column(old: ColumnDef) -> ColumnDef:
        domain = old.domain and replace(old.domain, default=_USE.sub(call, old.domain.default))
        owns = tuple(names.get(each, each) for each in old.owns)
        return replace(old, default=_USE.sub(call, old.default), domain=domain, owns=owns)

    if names.keys().isdisjoint([*used_sequences(table), *_owned([table])]):
        return table
    originals = after_respelling(after_sequence_rename(table.originals, names), lambda x: _USE.sub(call, x))
    return replace(
        table, originals=originals, view=_USE.sub(call, table.view), columns=tuple(map(column, table.columns))
    )


def without_defaults(table: TableSchema, names: Collection[str]) -> TableSchema:
    """Return a table or domain without the defaults that use one of these sequences."""

    def kept(sql: str) -> str:
        return "" if any(each in names for each in sequences_in(sql)) else sql

    columns = tuple(
        replace(
            x, default=kept(x.default), domain=x.domain and replace(x.domain, default=kept(x.domain.default))
        )
        for x in table.without_domain_rules().columns
    )
    return replace(table.without_domain_rules(), columns=columns).with_domain_rules()


# The catalog's rules


def unlinked(table: TableSchema) -> TableSchema:
    """Return a table without what `with_links` derives."""
    return with_links(table, {})


def with_links(table: TableSchema, catalog: Mapping[str, TableSchema]) -> TableSchema:
    """Give a column whose default is just ``nextval`` of an entry that entry's `Identity` and counter.

    Its inserts then take the path of identity columns, which does not block. That path marks an omitted value
    with NULL and generates an arithmetic progression, so nullable columns and cycles are excluded.
    """

    def column(old: ColumnDef) -> ColumnDef:
        plain = replace(old, identity=None, sequence_id=-1) if old.sequence_id >= 0 else old
        use = not old.nullable and old.type.is_integer and _USE.fullmatch(old.default)
        entry = catalog.get(SEQUENCE_ENTRY + _name_in(use)) if use and use[1] == "nextval" else None
        if entry is None or (options := entry.columns[0].identity) is None or options.cycles:
            return plain
        low, high = bounds_of(options, entry.columns[0].type)
        return replace(plain, identity=replace(options, minimum=low, maximum=high), sequence_id=entry.id)

    columns = tuple(column(x) if x.default or x.sequence_id >= 0 else x for x in table.columns)
    return table if columns == table.columns or table.is_hidden else replace(table, columns=columns)


def with_sequence_rules(tables: list[TableSchema], before: Iterable[TableSchema]) -> list[TableSchema]:
    """Complete a change of the catalog, whose entries have their namespaces.

    The sequences of columns keep their names, owned entries move and end with their columns, and stored SQL
    follows a renamed sequence. Raises `RefusedError` if one is dropped while it is in use.
    """
    old = {each.id: each for each in before}
    unchanged = {each.id for each in tables if old.get(each.id) == each}
    replaced = [each for each in old.values() if each.id not in unchanged]
    touched = [*replaced, *(each for each in tables if each.id not in unchanged)]
    if not any(
        x.identity or x.owns or x.sequence or sequences_in(x.default) for y in touched for x in y.columns
    ):
        return tables
    tables = _with_owned(_with_names(tables, old, unchanged), replaced)
    current = {each.id: each for each in tables}
    replaced = [each for each in old.values() if current.get(each.id) != each]
    changed = {each.id: each for each in tables if old.get(each.id) != each}
    names = {each.key: each.name for each in sequences_of(changed.values())}
    if gone := [each for each in sequences_of(replaced) if each.name not in names.values()]:
        renamed = {each.name: names[each.key] for each in gone if each.key in names}
        tables = (
            [x if x.is_hidden else with_sequences_renamed(x, renamed) for x in tables] if renamed else tables
        )
        # The end of a session cannot be refused.
        _require_unused(tables, {x.name for x in gone if not x.host.namespace.is_temporary})
    entries = {each.name: each for each in tables if each.name.startswith(SEQUENCE_ENTRY)}
    is_general = any(each.name.startswith(SEQUENCE_ENTRY) for each in (*replaced, *changed.values()))
    return [with_links(x, entries) if is_general or x.id in changed else x for x in tables]


def _with_names(
    tables: list[TableSchema], old: Mapping[int, TableSchema], unchanged: set[int]
) -> list[TableSchema]:
    """Record the name of a column's sequence wherever the default name is not its name, or is taken."""
    fixed = [each for each in tables if each.id in unchanged or each.view]
    taken: set[str] = set()

    def named(table: TableSchema, column: ColumnDef) -> ColumnDef:
        if not column.has_sequence:
            return replace(column, sequence="") if column.sequence else column
        own, prefix = Sequence(table, column), table.namespace.prefix
        earlier = next(
            (x for x in sequences_of([old[table.id]] if table.id in old else []) if x.key == own.key), None
        )
        name = column.sequence or (earlier or own).local_name
        if not (earlier and earlier.name == prefix + name):
            if not taken:
                # Reading a stored catalog must not rename a sequence whose name a table has taken since.
                taken.update((x.name for x in sequences_of(fixed)), (x.name for x in tables if old))
            others = (
                {x.name for x in sequences_of([old[table.id]]) if table.column_by_id(x.column.id)}
                if table.id in old
                else set()
            )
            numbers = count(1)
            while prefix + name in taken or (not column.sequence and prefix + name in others):
                name = _default_name(table.local_name, column.name, f"seq{next(numbers)}")
            taken.add(prefix + name)
        return column if name == own.local_name else replace(column, sequence=name)

    return [
        x
        if x.id in unchanged or x.view or x.is_hidden
        else replace(x, columns=tuple(named(x, y) for y in x.columns))
        for x in tables
    ]


def _owned(tables: Iterable[TableSchema]) -> dict[str, TableSchema]:
    return {name: x for x in tables for column in x.columns for name in column.owns if not x.is_hidden}


def _with_owned(tables: list[TableSchema], replaced: list[TableSchema]) -> list[TableSchema]:
    """Drop the entries whose columns are gone, and move the others to the schemas of their tables."""
    if not (before := _owned(replaced)):
        return tables
    owners, result = _owned(tables), []
    for each in tables:
        if each.kind != "sequence" or each.stored_name not in before:
            result.append(each)
        elif owner := owners.get(each.stored_name):
            name = SEQUENCE_ENTRY + owner.namespace.prefix + each.local_name
            if name != each.name and any(other.name == name for other in tables):
                raise RefusedError(Refused.TABLE_EXISTS(table=each.local_name))
            result.append(replace(each, name=name, namespace=owner.namespace))
        elif not each.columns[0].is_serial:
            result.append(each)
    return result


def _require_unused(tables: Iterable[TableSchema], names: set[str]) -> None:
    for table in tables:
        if not table.is_hidden and (used := used_sequences(table) & names):
            raise RefusedError(Refused.SEQUENCE_IN_USE(sequence=min(used), user=table.stored_name))
