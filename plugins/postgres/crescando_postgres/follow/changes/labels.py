"""Enum labels that were renamed in place. The log has each value under the name that it had when written."""

from collections.abc import Callable
from functools import partial

from crescando.catalog.datatypes.array_literals import join_array, mapped, split_array
from crescando.catalog.datatypes.registry import DataError
from crescando_postgres.follow.connection.pgoutput import Row
from crescando_postgres.follow.definitions.publication import Enum, Table
from crescando_postgres.follow.schema.mapping import Mapper
from crescando_postgres.follow.schema.records import Note


def enums_of(table: Table, mapper: Mapper) -> dict[int, Enum]:
    """Return the enum of each column that is stored with one, by position."""
    return {at: enum for at, each in enumerate(table.columns) if (enum := mapper.enum_of(table, each))}


def is_ambiguous(enum: Enum, note: Note) -> bool:
    """Return whether a name has passed from one label to another, so that the log can mean either."""
    names = [
        {name, note.labels.get(oid, name), *note.former_labels.get(oid, ())} for oid, name in enum.labels
    ]
    return sum(map(len, names)) > len(set().union(*names))


def has_reused_name(enum: Enum, note: Note) -> bool:
    """Return whether an enum `is_ambiguous` after a rename in place."""
    return any(oid in note.former_labels for oid, _ in enum.labels) and is_ambiguous(enum, note)


def relabeller(table: Table, mapper: Mapper, note: Note) -> Callable[[Row], Row] | None:
    """Return a function that gives a logged row the present names of its labels, if any has a former one."""
    changes: dict[int, Callable[[str], str]] = {}
    for at, enum in enums_of(table, mapper).items():
        if names := {old: name for oid, name in enum.labels for old in note.former_labels.get(oid, ())}:
            changes[at] = partial(_in_array if table.columns[at].base.n_arrays else _present, names)
    return partial(_relabelled, changes) if changes else None


def _relabelled(changes: dict[int, Callable[[str], str]], row: Row) -> Row:
    return tuple(
        changes[at](value.decode()).encode() if at in changes and isinstance(value, bytes) else value
        for at, value in enumerate(row)
    )


def _present(names: dict[str, str], label: str) -> str:
    return names.get(label, label)


def _in_array(names: dict[str, str], array: str) -> str:
    try:
        return join_array(mapped(partial(_present, names), split_array(array)))
    except DataError:
        return array  # Its conversion reports the problem.
