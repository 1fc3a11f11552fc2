"""What an engine does with joins that no client would send, and with stamps."""

import pytest
from msgspec.structs import replace

from crescando.compute.statement.relations import (
    COPY_IDS,
    NO_JOINS,
    Copied,
    Relation,
    RelationJoin,
    Stored,
    column_id,
    encode_copy,
)
from crescando.compute.statement.shape import (
    Aggregate,
    Apply,
    ColumnRef,
    JoinShape,
    Kind,
    Operation,
    Parameter,
    Shape,
    column_of,
)
from crescando.engine.kv.engine import KvEngine
from crescando.engine.scan.engine import ScanEngine
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.types import FULL_RING, ProcessId

INT, STRING, BOOL = DataType.INT64, DataType.STRING, DataType.BOOL
SCHEMA = TableSchema("t", (ColumnDef("k", INT, False, 0), ColumnDef("s", STRING, True, 1)), "k", ("k",), id=1)
SENDER = ProcessId("client", "c")
KEYS = [ColumnRef(column_id(n, 0), INT) for n in range(2)]
INNER = Relation(1, Stored(1, SCHEMA.version), None, (), ())
JOIN = RelationJoin("inner", INNER, (KEYS[0],), (KEYS[1],), None)


def shape_of(join=JOIN, **changes):
    relation = replace(INNER, number=0, joins=(join,)).encode()
    count = (Aggregate("count", None, "n"),)
    return replace(JoinShape(Kind.READ, 1, 0, aggregates=count, relation=relation, tables=(1,)), **changes)


def with_copy():
    copied = replace(INNER, source=Copied(COPY_IDS, 0, ((0, INT), (1, STRING))))
    return shape_of(replace(JOIN, relation=copied), copies=(COPY_IDS,))


def run(engine, shape, *parameters):
    (results,) = engine.execute(
        [Operation(1, SENDER, 1, Shape.decode(shape.encode()), parameters, (FULL_RING,))]
    )
    return results


def insert(engine, *keys):
    run(engine, Shape(Kind.INSERT, 1, SCHEMA.version, columns=(0,)), column_of(INT, keys))


def filled(engine):
    engine.set_ranges((FULL_RING,))
    engine.create_table(SCHEMA)
    insert(engine, 1, 2, 3)
    return engine


def test_a_join_reads_the_table_or_its_copy():
    engine, copy = filled(ScanEngine()), encode_copy([0], [column_of(INT, [2, 2, 3, 3, 9])])
    answers = run(engine, shape_of()), run(engine, with_copy(), 7, copy)

    assert [each.partials[0].states[0].digit.tolist() for each in answers] == [[3], [4]]


@pytest.mark.parametrize(
    ("shape", "parameters", "kind"),
    [
        (shape_of(relation=b"\xc1"), (), "invalid"),
        (shape_of(relation=b"\x95\x00\x94\xa1g" * 5_000), (), "invalid"),
        (shape_of(tables=()), (), "schema"),
        (shape_of(table=2), (), "invalid"),
        (shape_of(replace(JOIN, relation=replace(INNER, number=0))), (), "invalid"),
        (shape_of(replace(JOIN, relation=replace(INNER, source=Stored(1, 99)))), (), "schema"),
        (shape_of(replace(JOIN, probes=(KEYS[1],))), (), "schema"),
        (shape_of(replace(JOIN, probes=())), (), "invalid"),
        (shape_of(replace(JOIN, keys=(ColumnRef(column_id(1, 1), STRING),))), (), "invalid"),
        (shape_of(replace(JOIN, kind="not in", probes=(), keys=())), (), "invalid"),
        (shape_of(replace(JOIN, kind="semi"), group_by=(KEYS[1],)), (), "schema"),
        (
            shape_of(replace(JOIN, condition=Apply("<", (KEYS[0], Parameter(0, INT)), BOOL))),
            ("x",),
            "invalid",
        ),
        (shape_of(copies=(1,)), (7, encode_copy([0], [column_of(INT, [1])])), "invalid"),
        (replace(with_copy(), copies=()), (), "invalid"),
        (with_copy(), (), "invalid"),
        (with_copy(), (7, None), "COPY_MISSING"),
        (with_copy(), (7, b"\x90"), "invalid"),
        (with_copy(), (7, 8), "invalid"),
        (with_copy(), (7, encode_copy([1], [column_of(INT, [1])])), "invalid"),
        (with_copy(), (7, encode_copy([1], [column_of(STRING, ["a"])])), "COPY_MISSING"),
        (shape_of(relation=b""), ("x",), "invalid"),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_a_malformed_join_fails_alone(shape, parameters, kind):
    engine = filled(ScanEngine())

    assert [each.kind for each in run(engine, shape, *parameters).failed] == [kind]
    assert run(engine, shape_of()).partials


def test_another_engine_refuses_a_join():
    assert [each.text for each in run(filled(KvEngine()), shape_of()).failed] == [NO_JOINS]


def test_a_stamp_lasts_until_the_table_changes():
    engine, shape = filled(ScanEngine()), JoinShape(Kind.READ, 1, SCHEMA.version, tables=(1,))

    def stamp(source, nonce):
        return run(source, shape, nonce).rows[0].columns[0].to_list()

    pin = engine.pin([1])
    assert (stamp(engine, 5), stamp(engine, 6), stamp(pin, 7)) == ([5], [5], [5])
    insert(engine, 4)
    assert (stamp(pin, 8), stamp(engine, 9), stamp(engine.pin([1]), 10)) == ([5], [9], [9])
    engine.set_ranges((FULL_RING,))
    assert stamp(engine, 11) == [11]
