"""COALESCE, CASE and FILTER evaluate only the arguments that PostgreSQL does, in every executor."""

from collections import Counter
from contextlib import contextmanager
from random import Random
from unittest.mock import Mock, patch

import pytest

import crescando
from crescando.compute.expressions import evaluate
from crescando.compute.scalar import terms
from crescando.compute.statement.functions import EAGER_COALESCE
from crescando.engine.scan.programs.execution import Execution
from crescando.errors import CrescandoError
from tests.compute.compiled import using
from tests.query.composed.comparison import postgres
from tests.query.execute import conditionals as cases
from tests.query.execute.test_interpreter import interpreted
from tests.scale import scaled
from tests.sql.paths import in_duckdb, in_storage
from tests.system import require

psycopg = pytest.importorskip("psycopg")

pytestmark = pytest.mark.real_thresholds

READS = [*cases.SCANS, *cases.JOINS, *cases.REMAINDERS, *cases.OTHER_READS]
ALL_WRITES = [*cases.WRITES, *cases.WITHOUT_SUBQUERIES, *cases.BY_KEY]
DATA_ERROR = "a data exception"


@contextmanager
def filled(**options):
    with crescando.open(timeout_s=300, **options) as opened:
        for statement in cases.SETUP:
            opened.sql(statement)
        opened.sql("CREATE TABLE original AS SELECT * FROM t")
        yield opened


@pytest.fixture(scope="module")
def store():
    with filled() as opened:
        yield opened


@pytest.fixture(scope="module")
def oracle():
    require("postgres")
    with postgres() as server:
        server.main.execute(";".join(cases.SETUP))
        server.main.adapters.register_loader("jsonb", psycopg.types.string.TextLoader)
        yield server.main


def outcome(run, *arguments):
    try:
        rows = run(*arguments)
    except (CrescandoError, psycopg.Error) as error:
        return DATA_ERROR if (error.sqlstate or "").startswith("22") else str(error)
    return Counter(tuple(tuple(x) if isinstance(x, list) else x for x in row) for row in rows)


def in_postgres(connection, script):
    with connection.transaction(force_rollback=True):
        return [connection.execute(each) for each in script.split(";")][-1].fetchall()


def as_planned(session, script):
    return [session.sql(each) for each in script.split(";")][-1].rows()


def committed(store, script):
    try:
        return as_planned(store, script)
    finally:
        store.sql("DROP VIEW IF EXISTS w")
        store.sql("DROP TABLE IF EXISTS c")
        store.sql("DELETE FROM t")
        store.sql("INSERT INTO t SELECT * FROM original")


def over_own_writes(store, script):
    transaction = store.begin()
    try:
        transaction.sql("UPDATE t SET g = g + 0 WHERE id < 30")
        return as_planned(transaction, script)
    finally:
        transaction.rollback()


def in_interpreter(store, query):
    answer, is_interpreted = interpreted(store, query)
    assert is_interpreted, query
    return answer


def differences(store, oracle, path, templates, *, has_subqueries=False):
    found = []
    for seed in range(len(templates) * scaled(1, 15)):
        template = templates[seed % len(templates)]
        generator = cases.Generator(Random(f"{path.__name__} {seed}"), has_subqueries=has_subqueries)
        script = generator.script(template)
        expected = outcome(in_postgres, oracle, script)
        assert expected == DATA_ERROR if template in cases.FAILING else isinstance(expected, Counter), script
        if (actual := outcome(path, store, script)) != expected:
            found.append(f"{script}: {str(actual)[:200]}")
    return "\n".join(found)


@contextmanager
def completed_programs():
    """Yield a list that receives each program that produces its result."""
    found, proceed = [], Execution.proceed

    def observed(execution):
        proceed(execution)
        if execution.results:
            found.append(execution)

    with patch.object(Execution, "proceed", observed):
        yield found


def test_scans_and_joins(store, oracle):
    with using("numpy"), completed_programs() as programs:
        assert not differences(store, oracle, in_storage, [*cases.SCANS, *cases.FAILING])
        assert not programs
        assert not differences(store, oracle, as_planned, cases.JOINS)
        assert programs


def test_programs(store, oracle):
    queries = []

    def repeated(store, query):
        """A program that meets an error leaves its read to a scan, and is then compiled differently."""
        with completed_programs() as programs:
            results = [as_planned(store, query) for _ in range(3)]
        assert Counter(map(repr, results[0])) == Counter(map(repr, results[-1]))
        queries.append(bool(programs))
        return results[-1]

    with using("numba"):
        assert not differences(store, oracle, repeated, [*cases.SCANS, *cases.JOINS, *cases.FAILING])
    assert sum(queries) > len(queries) / 2


@pytest.mark.parametrize("term", ["coalesce(i, 0)", "coalesce(i, g, q)", "coalesce(i, g + id)"])
def test_a_plain_coalesce_is_compiled_into_instructions(store, oracle, term):
    query = f"SELECT sum({term}) FROM t WHERE g > 0"
    with (
        using("numba"),
        completed_programs() as programs,
        patch.dict(evaluate._SPECIAL, coalesce=(evaluator := Mock(wraps=evaluate._coalesce))),
    ):
        store.sql(query)  # A shape is compiled when it is repeated.
        evaluator.reset_mock()
        assert in_storage(store, query).rows() == in_postgres(oracle, query)
    assert programs
    assert not evaluator.called


def test_statements_by_key(store, oracle):
    with patch.object(terms, "_coalesce", wraps=terms._coalesce) as scalar:
        assert not differences(store, oracle, committed, cases.BY_KEY * 2)
    assert scalar.called


def test_the_comparison_detects_eager_evaluation(store, oracle, monkeypatch):
    monkeypatch.setitem(evaluate._SPECIAL, "coalesce", evaluate._SPECIAL[EAGER_COALESCE])
    assert differences(store, oracle, as_planned, ["SELECT id, coalesce({column}, {fallible}) FROM t"])


def test_ifnull():
    with crescando.open() as store:
        store.sql("CREATE TABLE lines (id int PRIMARY KEY, price int, total int, quantity int)")
        store.sql("INSERT INTO lines VALUES (1, 7, 0, 0), (2, NULL, 12, 3)")
        query = "SELECT ifnull(price, total / quantity), ifnull(id, 1 / 0) FROM lines ORDER BY id"
        for path in (in_storage, in_duckdb):
            assert path(store, query).rows() == [(7, 1), (4, 2)]


def test_the_interpreter(store, oracle):
    assert not differences(store, oracle, in_interpreter, cases.REMAINDERS * 3)


def test_duckdb(store, oracle):
    assert not differences(store, oracle, in_duckdb, [*READS, *cases.FAILING])


def test_conditions_above_their_arguments(store, oracle):
    assert not differences(store, oracle, as_planned, cases.OTHER_READS)


def test_subqueries(store, oracle):
    assert not differences(store, oracle, as_planned, READS[:: scaled(3, 1)], has_subqueries=True)


def test_a_needed_subquery_reports_its_own_error(store):
    query = "SELECT coalesce(i, (SELECT max(k) FROM u WHERE k < 0), (SELECT sum(k / r) FROM u)) FROM t"
    with pytest.raises(CrescandoError, match="division by zero"):
        store.sql(query)


def test_writes_with_subqueries(store, oracle):
    assert not differences(store, oracle, committed, cases.WRITES, has_subqueries=True)


def test_writes_and_definitions(store, oracle):
    assert not differences(store, oracle, committed, [*ALL_WRITES, *cases.DEFINITIONS])


def test_transactions(store, oracle):
    assert not differences(store, oracle, over_own_writes, [*ALL_WRITES, *cases.SCANS, *cases.FAILING])


def test_the_kv_engine(oracle):
    with filled(engine="kv") as store:
        assert not differences(store, oracle, in_storage, [*cases.SCANS, *cases.FAILING])
        assert not differences(store, oracle, committed, ALL_WRITES)
