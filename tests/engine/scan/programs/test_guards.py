"""A program notices each change that breaks one of its assumptions, and no other makes it compile again."""

import pytest
from msgspec.structs import replace

import crescando
from crescando.engine.scan import ScanEngine, shapes
from crescando.engine.scan.programs import lookups, operands, totals
from crescando.engine.scan.programs.calls import EvaluatorCall
from crescando.engine.scan.programs.compiler import Compiler
from crescando.engine.scan.programs.execution import Execution
from tests.cluster.nodes.clusters import until
from tests.compute.compiled import using
from tests.engine.scan.programs.harness import METHODS, Recorded, answers_of, in_cycles, routed, spy
from tests.engine.scan.programs.test_against_cycles import outcome, reference
from tests.engine.scan.test_joins import filled, shape_of

TABLES = (
    "CREATE TABLE t (id int PRIMARY KEY, n bigint, s text, d vardecimal, f double precision)",
    "INSERT INTO t SELECT x, x % 50, 's' || x % 7, x % 9 + 0.25, x / 4.0 FROM generate_series(1, 5000) x",
    "CREATE TABLE u (id int PRIMARY KEY, k int, label text)",
    "INSERT INTO u SELECT x, x, 'u' || x FROM generate_series(0, 59) x",
)
JOIN = "SELECT label, count(*) FROM t JOIN u ON u.k = t.n GROUP BY 1"

CHANGES = {
    "bounds": ("SELECT max(n * n) FROM t", "UPDATE t SET n = 4000000000 WHERE id = 1"),
    "bounds of a sum": ("SELECT sum(n) FROM t", "UPDATE t SET n = 9000000000000000000 WHERE id < 3"),
    "dictionary": (
        "SELECT upper(s), count(*) FROM t GROUP BY 1",
        "UPDATE t SET s = 'n' || id WHERE id < 900",
    ),
    "first NULL": ("SELECT count(n), min(n + 1) FROM t", "UPDATE t SET n = NULL WHERE id = 1"),
    "NULL in a memo": ("SELECT count(nullif(s, 'x')) FROM t", "UPDATE t SET s = 'x' WHERE id = 1"),
    "error in a memo": ("SELECT count(1 / (n - 51)) FROM t", "UPDATE t SET n = 51 WHERE id = 1"),
    "scale": ("SELECT sum(d) FROM t", "UPDATE t SET d = 0.125 WHERE id = 1"),
    "long decimal": ("SELECT sum(d) FROM t", "UPDATE t SET d = 1e30 WHERE id = 1"),
    "huge float": ("SELECT sum(f) FROM t", "UPDATE t SET f = 1e300 WHERE id = 1"),
    "scale of a call": ("SELECT sum(d + id * 1000) FROM t", "UPDATE t SET d = 0.125 WHERE id = 1"),
    "long decimal of a call": ("SELECT sum(d + id * 1000) FROM t", "UPDATE t SET d = 1e30 WHERE id = 1"),
    "largest summands": (
        "SELECT sum(d) FROM t",
        "UPDATE t SET d = CAST('-9000000000000000.25' AS vardecimal) WHERE id % 3 = 0",
    ),
    "compaction": ("SELECT s, sum(n) FROM t GROUP BY 1", "DELETE FROM t WHERE id % 7 > 1"),
    "altered table": ("SELECT max(f) FROM t", "ALTER TABLE t DROP COLUMN n"),
}
JOIN_CHANGES = {
    "duplicate": "INSERT INTO u VALUES (100, 1, 'twice')",
    "updated key": "UPDATE u SET k = 70 WHERE id = 1",
    "NULL key": "UPDATE u SET k = NULL WHERE id = 1",
    "deleted partner": "DELETE FROM u WHERE id = 1",
    "no partners": "DELETE FROM u",
}

# Each has a query, and its constants in the order of their executions.
CONSTANTS = {
    "NULL in a test": ("SELECT count(*), sum(n) FROM t WHERE n > ?", [3, None, 4]),
    "NULL in a disjunction": ("SELECT count(*) FROM t WHERE NOT (n > ? OR id < 9)", [3, 4, None, 5]),
    "NULL in a sum": ("SELECT sum(n + ?), count(*) FROM t", [1, 2, 3, 4, None, 5]),
    "NULL in a list": ("SELECT count(*) FROM t WHERE n NOT IN (1, 2, ?)", [3, 4, None, 5]),
    "NULL in a string list": ("SELECT count(*) FROM t WHERE s NOT IN ('s1', ?) OR id < 9", ["s2", None, "x"]),
    "computed NULL": ("SELECT sum(n + nullif(?, 5)), count(*) FROM t", [1, 2, 3, 4, 5, 6]),
    "computed NULL in a comparison": (
        "SELECT count(*) FROM t WHERE NOT (n > nullif(?, 5) OR id < 9)",
        [1, 2, 5, 6],
    ),
    "failure after a NULL": ("SELECT sum(n + 60 / nullif(?, 5)) FROM t", [1, 2, 3, 4, 5, 0]),
    "failing constant": ("SELECT sum(n + 60 / ?) FROM t", [1, 2, 3, 4, 0, 5]),
}


@pytest.fixture
def store():
    with using("numba"), crescando.open() as store:
        for statement in TABLES:
            store.sql(statement)
        yield store


@pytest.fixture
def run(store, monkeypatch):
    """Repeats a query until a program has answered it or met its error, and checks each result."""
    ended, end = [], Execution.end
    monkeypatch.setattr(Execution, "end", lambda self: ended.append(self) or end(self))

    def run(query, may_decline=False):
        expected = reference(store, query)
        ended.clear()
        for _ in range(50):
            assert outcome(store.sql, query) == expected
            if ended:
                assert any(each.results for each in ended) or may_decline or isinstance(expected, str | type)
                return
        raise AssertionError("the query has no program")

    return run


@pytest.fixture
def compiled(monkeypatch):
    """The programs that are compiled."""
    programs, original = [], Compiler.compile
    monkeypatch.setattr(Compiler, "compile", lambda *x: programs.append(original(*x)) or programs[-1])
    return programs


@pytest.mark.parametrize(("query", "change"), CHANGES.values(), ids=CHANGES)
def test_a_change_of_the_data_never_changes_an_answer(store, run, query, change):
    run(query)

    store.sql(change)

    run(query)


@pytest.mark.parametrize("method", METHODS)
@pytest.mark.parametrize("change", JOIN_CHANGES.values(), ids=JOIN_CHANGES)
def test_a_change_of_the_partners_never_changes_an_answer(store, run, change, method):
    with routed(method):
        run(JOIN)

        store.sql(change)

        run(JOIN)


def test_a_sum_that_outgrows_one_word_is_split(store, run, monkeypatch):
    monkeypatch.setattr(totals, "_SINGLE_WORD_MAX", 1 << 62)  # Otherwise it takes 2 ** 27 rows.
    store.sql("UPDATE t SET n = 100000000000000000 + id")

    run("SELECT avg(n) FROM t")


def test_summands_that_could_overflow_two_words_in_a_larger_table_are_evaluated(store, run):
    query, change = CHANGES["largest summands"]
    with spy(totals, "_evaluated_sum") as calls:
        run(query)
        assert not calls.called
        store.sql(change)
        run(query)
    assert calls.called


def test_a_memo_learns_the_scale_of_its_decimals(run):
    with spy(EvaluatorCall, "emit") as calls:
        run("SELECT sum(d) FROM t")

    assert not calls.called


def test_a_shape_that_keeps_filling_large_memos_is_left_to_cycles(store, run, monkeypatch):
    monkeypatch.setattr(lookups, "_LARGE_ENTRIES", 1_000)
    store.sql("UPDATE t SET s = 'unique ' || id")
    query = "SELECT count(*) FROM t WHERE s LIKE '%{}%'"
    for pattern in 1, 1, 1, 1, 2:
        run(query.format(pattern))
    run(query.format(3), may_decline=True)

    with spy(Execution, "proceed") as proceeded:
        assert store.sql(query.format(4999)).rows() == [(1,)]
    assert not proceeded.called


def test_only_an_expression_that_skips_most_documents_loses_its_memo(store, run, compiled, monkeypatch):
    monkeypatch.setattr(operands, "_DOCUMENTS_MIN", 1_000)
    store.sql("UPDATE t SET s = 'unique ' || id")

    run("SELECT sum(length(s)) FROM t WHERE right(s, 1) = '7'")

    handlers = compiled[-1].last.handlers.values()
    owners = {type(getattr(getattr(each, "func", each), "__self__", None)) for each in handlers}
    assert {lookups.MemoLookup, EvaluatorCall} <= owners


def test_a_limit_skips_zones_despite_late_rows(store):
    store.sql("CREATE TABLE big (id int PRIMARY KEY, n int NOT NULL)")
    store.sql(
        "INSERT INTO big SELECT x, CASE x % 500 WHEN 1 THEN 0 ELSE x END FROM generate_series(1, 200000) x"
    )
    recorded = Recorded(store, ["SELECT n FROM big ORDER BY n DESC LIMIT 1"])
    n_before = recorded.engine.statistics()["rows_scanned"]

    assert recorded.answers()[0][0][0] == 200_000
    assert 0 < recorded.engine.statistics()["rows_scanned"] - n_before < 25_000


def test_a_program_is_not_reused_for_another_route(run, compiled):
    for method in METHODS * 2:
        with routed(method):
            run(JOIN)

    assert len(compiled) == len({each.route[:2] for each in compiled}) == len(METHODS)


@pytest.mark.parametrize(("query", "values"), CONSTANTS.values(), ids=CONSTANTS)
def test_one_shape_is_right_for_each_of_its_constants(store, query, values):
    """The client may plan a NULL separately, so the constants are replaced in the read itself."""
    marker = "marker" if isinstance(values[0], str) else 47
    recorded = Recorded(store, [query.replace("?", repr(marker))])
    (read,) = recorded.reads

    def substituted(parameter, value):
        if isinstance(parameter, tuple):
            return tuple(substituted(each, value) for each in parameter)
        return value if parameter == marker else parameter

    assert substituted(read.parameters, None) != read.parameters
    for value in values:
        own = [replace(read, parameters=substituted(read.parameters, value))]
        with in_cycles():
            expected = answers_of(recorded.engine.execute(own))
        with spy(ScanEngine, "_run_cycles") as cycles:
            assert recorded.answers(own) == expected, value
        assert cycles.called == isinstance(expected[0], str)


def test_a_constant_in_the_code_is_not_reused_for_another(run, compiled):
    for factor in range(2, 30):
        run(f"SELECT sum(n * {factor}) FROM t")

    assert 2 <= len(compiled) <= 4


def test_ordinary_writes_and_new_constants_compile_nothing(store, run, compiled):
    query = "SELECT upper(label), sum(n * 2) FROM t JOIN u ON u.id = t.n WHERE t.id > {} GROUP BY 1"
    run(query.format(0))
    assert compiled
    compiled.clear()

    for number in range(1, 20):
        store.sql(f"INSERT INTO t VALUES ({5000 + number}, {number}, 's1', 1.25, 1)")
        store.sql(f"DELETE FROM t WHERE id = {number}")
        run(query.format(number))

    assert not compiled


def test_kept_programs_are_bounded_and_count_as_memory(store, run, monkeypatch):
    engines, begin = [], ScanEngine.begin_reads
    monkeypatch.setattr(ScanEngine, "begin_reads", lambda *x: engines.append(x[0]) or begin(*x))
    monkeypatch.setattr(shapes, "SHAPES_MAX", 3)
    run("SELECT count(*) FROM t WHERE f > 1")
    before = engines[0].statistics()["bytes"]

    for n_terms in range(1, 9):
        run(f"SELECT max({' + '.join(['n'] * n_terms)}) FROM t")

    programs = engines[0]._shapes
    assert len(programs._entries) == len(programs._by_id) == 3
    assert programs.n_bytes > 0
    used = engines[0].statistics()["bytes"]
    assert used > before
    programs.forget_programs()
    assert engines[0].statistics()["bytes"] < used


def test_dropping_a_table_evicts_only_its_shapes(store, run, monkeypatch):
    engines, begin = [], ScanEngine.begin_reads
    monkeypatch.setattr(ScanEngine, "begin_reads", lambda *x: engines.append(x[0]) or begin(*x))
    for query in JOIN, "SELECT max(n) FROM t", "SELECT max(k) FROM u":
        run(query)
    cache, dropped = engines[0]._shapes, store.table("u").schema.id
    others = {each for each in cache._entries.values() if dropped not in dict(each.versions)}
    assert 0 < len(others) < len(cache._entries)

    store.sql("DROP TABLE u")

    # The statement can return before the engine has executed it.
    until(lambda: set(cache._entries.copy().values()) == others, "only the other shapes remain")
    until(lambda: {known for _, known in cache._by_id.copy().values()} == others, "only their ids remain")


def test_a_shape_is_declined_once_its_table_is_dropped():
    engine, reads = filled(ScanEngine()), [(shape_of(), ())]
    with using("numba"):
        assert engine.begin_reads(reads)

        engine.drop_table(reads[0][0].table)

        assert engine.begin_reads(reads) is None
