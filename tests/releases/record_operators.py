"""Record a log that applies every operator to columns and to constants, in updates where it is allowed."""

import random

from crescando.compute.functions import FUNCTIONS
from crescando.compute.statement.functions import CAST, LOOKUP, OPERATORS, Cause, can_cast, result_type
from crescando.compute.statement.shape import (
    Apply,
    Assignment,
    ColumnRef,
    Kind,
    Parameter,
    Projection,
    Returned,
    Shape,
    column_of,
)
from crescando.routing.control import CreateTable, DropTable, Join
from crescando.routing.store import found_config
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.types import ProcessId
from tests.releases import samples
from tests.releases.recorded import Log, LogWriter
from tests.releases.schema import CASTABLE, accepted_types

CLIENT = ProcessId("client", "c1", 1)

N_DRAWS = 150
"""The candidates among which the rows of a call are chosen. Some functions accept few of them."""

RESULT_LENGTH_MAX = 1_000
"""Long series would take most of the time."""

N_VALID, N_OTHER = 8, 3
"""The rows of a call that yield a value, and those that fail or yield NULL."""


def record_operators(seed, *, n_signatures):
    """Record calls with up to `n_signatures` signatures of each operator."""
    rng = random.Random(seed)
    writer = LogWriter(Log(found_config("rubberband", ["s1"]).encode()))
    writer.configure(CLIENT, Join(CLIENT))
    for op in OPERATORS:
        signatures = accepted_types(op)
        for types in rng.sample(signatures, min(len(signatures), n_signatures)):
            _record_call(writer, op, types, result_type(op, types), _rows(rng, op, types))
    casts = [
        (source, to) for source in CASTABLE for to in CASTABLE if source is not to and can_cast(source, to)
    ]
    for source, to in rng.sample(casts, min(len(casts), 20 * n_signatures)):
        _record_call(writer, CAST, (source,), to, _rows(rng, CAST, (source,)))
    types = DataType.INT64, DataType.INT64, DataType.STRING
    _record_call(writer, LOOKUP, types, DataType.STRING, _rows(rng, LOOKUP, types))
    return writer.log


def _is_read_only(op):
    return op in OPERATORS and OPERATORS[op].is_read_only


def _rows(rng, op, types):
    """Draw rows of arguments. The scalar form of a function shows which of them are valid."""
    names, valid, other = samples.parameter_names(op, len(types)), [], []
    call = FUNCTIONS[op].on_values(types) if op in FUNCTIONS else lambda *_: True
    for _ in range(N_DRAWS):
        row = [samples.draw(rng, kind, name) for kind, name in zip(types, names, strict=True)]
        result = call(*row)
        if isinstance(result, str | bytes) and len(result) > RESULT_LENGTH_MAX:
            continue
        (other if result is None or isinstance(result, Cause) else valid).append(row)
        if len(valid) == N_VALID:
            break
    # A single failing row fails a whole read.
    rows = valid if valid and _is_read_only(op) else valid + other[:N_OTHER]
    return [*rows, *([*rows[0][:n], None, *rows[0][n + 1 :]] for n in range(len(types)))]


def _record_call(writer, op, types, result, rows):
    """Store the arguments in a table, and compute from all columns, then from the first and constants."""
    columns = [ColumnDef(f"a{n}", kind) for n, kind in enumerate(types)]
    columns = (ColumnDef("k", DataType.INT64, False), *columns, ColumnDef("result", result))
    writer.configure(CLIENT, CreateTable(TableSchema("calls", columns, "k", ("k",))))
    table = writer.config.catalog.table("calls")
    key, *arguments, target = (ColumnRef(each.id, each.type) for each in table.columns)
    insert = Shape(Kind.INSERT, table.id, table.version, columns=tuple(x.column for x in (key, *arguments)))
    values = range(len(rows)), *zip(*rows, strict=True)
    writer.execute(CLIENT, insert, tuple(map(column_of, (key.type, *types), map(list, values))))

    def shape_of(terms):
        term = Apply(op, tuple(terms), result)
        if _is_read_only(op):
            outputs = Projection("k", key), Projection("result", term)
            return Shape(Kind.READ, table.id, table.version, projections=outputs)
        returning = Returned("k", key, False), Returned("result", target, False)
        assignments = (Assignment(target.column, term),)
        return Shape(Kind.UPDATE, table.id, table.version, assignments=assignments, returning=returning)

    takes_lists = op in ("in", LOOKUP)
    if not takes_lists:
        writer.execute(CLIENT, shape_of(arguments), ())
    if len(types) > 1:
        constants = [Parameter(n, kind, takes_lists) for n, kind in enumerate(types[1:])]
        lists = [tuple(zip(*rows[:4], strict=True))[1:]]
        parameter_sets = lists if takes_lists else [tuple(row[1:]) for row in rows[:2]]
        writer.execute(CLIENT, shape_of([arguments[0], *constants]), *parameter_sets)
    writer.configure(CLIENT, DropTable("calls"))
