"""`check_engine` accepts correct engines and attributes planted bugs to the right rule."""

import pytest
from msgspec.structs import replace

from crescando.compute.statement.load_steps import Commit
from crescando.engine import Kind, KvEngine, LoadStep, Operation
from crescando.testing.conformance.engine import check_engine
from crescando.testing.conformance.rules import ConformanceError
from crescando.types import FULL_RING
from tests.engine.plugged import Minimal, Stored
from tests.scale import quick_cases, scaled


@quick_cases("scan")
@pytest.mark.parametrize("engine", ["scan", Stored])
def test_complete_engines_pass(engine):
    assert check_engine(engine, seeds=range(scaled(1, 30))) == {
        "migration",
        "pins",
        "bulk load",
        "change capture",
    }


def test_an_engine_without_capabilities_passes():
    assert check_engine(Minimal, seeds=[0]) == set()


def rewriting(change, kind=Operation):
    def execute(self, entries, cancelled=None):
        return KvEngine.execute(self, [change(each) if isinstance(each, kind) else each for each in entries])

    return execute


def insert_as_upsert(operation):
    shape = operation.shape
    is_hit = shape.kind is Kind.INSERT and shape.table == 1
    return replace(operation, shape=replace(shape, kind=Kind.UPSERT)) if is_hit else operation


def other_attempt(step):
    return (
        replace(step, work=replace(step.work, winners=((0, 1),))) if isinstance(step.work, Commit) else step
    )


def writes_first(self, entries, cancelled=None):
    def is_read(entry):
        return not isinstance(entry, Operation) or entry.shape.kind is Kind.READ

    return KvEngine.execute(self, sorted(entries, key=is_read))


def without(part):
    return lambda self, *given: [replace(each, **{part: ()}) for each in KvEngine.execute(self, *given)]


def live_pin(self, tables):
    pin = KvEngine.pin(self, tables)
    pin._tables[3] = self._tables[3]
    return pin


def live_queries(self, tables):
    pin = KvEngine.pin(self, tables)
    pin.execute = self.execute
    return pin


def short_image(self, scope):
    image = KvEngine.image(self, scope)
    image.n_chunks -= 1
    return image


def keeping_rows(self, arcs):
    kept = {table: dict(table._rows) for table in self._tables.values()}
    KvEngine.set_ranges(self, arcs)
    for table, rows in kept.items():
        table._rows = rows


BUGS = {
    "ignores the scope": ("execution", "execute", rewriting(lambda op: replace(op, scope=(FULL_RING,)))),
    "splits transactions": ("execution", "execute", rewriting(lambda op: replace(op, step=-1))),
    "overwrites duplicates": ("execution", "execute", rewriting(insert_as_upsert)),
    "writes first": ("execution", "execute", writes_first),
    "hides failures": ("execution", "execute", without("failed")),
    "omits aggregates": ("execution", "execute", without("partials")),
    "keeps dropped tables": ("catalog", "drop_table", lambda self, table: None),
    "ignores new schemas": ("catalog", "alter_table", lambda self, schema: None),
    "raises": ("catalog", "alter_table", lambda self, schema: 1 / 0),
    "keeps foreign rows": ("key ranges", "set_ranges", keeping_rows),
    "miscounts": ("statistics", "statistics", lambda self: {"rows": 0, "bytes": 1}),
    "pins live rows": ("pins", "pin", live_pin),
    "queries live rows in a pin": ("pins", "pin", live_queries),
    "commits the wrong attempt": ("bulk load", "execute", rewriting(other_attempt, LoadStep)),
    "loses staged rows in a move": ("migration", "image", short_image),
    "captures nothing": ("change capture", "take_changes", lambda self: []),
    "adopts nothing": ("migration", "adopt", lambda self, other: None),
    "has a constant digest": ("migration", "digest", lambda self, table, key_range: b""),
}


@quick_cases("ignores *", "writes *", "keeps *")
@pytest.mark.parametrize("name", scaled(list(BUGS)[::3], BUGS))
def test_planted_bugs_are_found(name):
    rule, method, bug = BUGS[name]
    with pytest.raises(ConformanceError, match=r"Buggy.*seed 0") as caught:
        check_engine(type("Buggy", (Stored,), {method: bug}))
    assert caught.value.rule == rule
