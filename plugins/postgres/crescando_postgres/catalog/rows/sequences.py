"""The rows that describe sequences."""

from collections.abc import Iterator
from functools import partial

from crescando.catalog.sequences import Sequence
from crescando_postgres.access.privileges import of_sequence
from crescando_postgres.catalog.builtin import TYPES
from crescando_postgres.catalog.entries import Entry
from crescando_postgres.catalog.introspection import last_value
from crescando_postgres.catalog.privileges import owner_column
from crescando_postgres.catalog.relations import RELATIONS, Row, rows_of
from crescando_postgres.catalog.rows.classes import attribute_row, class_row
from crescando_postgres.catalog.session import Session
from crescando_postgres.types import field_of

_COLUMNS = {"last_value": "int8", "log_cnt": "int8", "is_called": "bool"}


@rows_of("pg_class", "entry")
def _classes(entry: Entry) -> Iterator[Row]:
    return (class_row(entry, oid, x.local_name, "S", len(_COLUMNS)) for oid, x in entry.each("sequence"))


@rows_of("pg_attribute", "entry")
def _columns(entry: Entry) -> Iterator[Row]:
    for oid, _ in entry.each("sequence"):
        for number, (name, kind) in enumerate(_COLUMNS.items(), 1):
            yield attribute_row(oid, number, name, TYPES[kind]) | {"attnotnull": True}


def _parameters(sequence: Sequence) -> tuple[object, ...]:
    own = sequence.options
    return field_of(sequence.column).oid, own.start, *sequence.bounds, own.step, own.cycles, own.cache


@rows_of("pg_sequence", "entry")
def _sequences(entry: Entry) -> Iterator[Row]:
    names = "seqtypid", "seqstart", "seqmin", "seqmax", "seqincrement", "seqcycle", "seqcache"
    for oid, each in entry.each("sequence"):
        yield dict(zip(names, _parameters(each), strict=True), seqrelid=oid)


def _last(oid: int, sequence: Sequence, session: Session) -> int | None:
    return last_value(session, oid) if session.rights.has(of_sequence(sequence), "rU") else None


@rows_of("pg_sequences", "entry")
def _summaries(entry: Entry) -> Iterator[Row]:
    for oid, each in entry.each("sequence"):
        values = (
            entry.schema,
            each.local_name,
            owner_column(entry.table),
            *_parameters(each),
            partial(_last, oid, each),
        )
        yield dict(zip(RELATIONS["pg_sequences"].columns, values, strict=True))
