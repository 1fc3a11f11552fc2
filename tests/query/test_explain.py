import pytest

from crescando.engine.scan.programs.facts import ProgramDeclinedError
from crescando.engine.scan.programs.prepared import PreparedShape
from tests.compute.compiled import using

WINDOW = "it has the window function rank()"
UNCONNECTED = "no equality of matching types, other than floats, connects a table to the others"
UNREDUCED = "storage can run no part that reduces the rows"


def is_alone(store):
    return sum(each.startswith("storage") for each in store.cluster.statistics()) == 1


@pytest.mark.parametrize(
    ("query", "reasons"),
    [
        ("SELECT count(*) FROM sales", []),
        ("SELECT count(*) FROM sales JOIN shops s ON s.id = shop", ["it has a join"]),
        ("SELECT rank() OVER (ORDER BY sum(price)) FROM sales GROUP BY shop", [WINDOW, WINDOW]),
        (
            "SELECT * FROM sales FULL JOIN shops s ON s.id = shop",
            ["it has a join", "it has a full or right join", f"{UNREDUCED}, and it has a full or right join"],
        ),
        (
            "SELECT count(*) FROM sales JOIN shops s ON s.id < shop",
            ["it has a join", UNCONNECTED],
        ),
        (
            "SELECT count(*) FROM sales JOIN shops s ON s.id = weight",
            ["it has a join", UNCONNECTED],
        ),
        (
            "SELECT max(table_name) FROM information_schema.tables",
            [
                "it aggregates a system table",
                "it reads a system table",
                "it reads a system table",
            ],
        ),
    ],
)
def test_explain_says_why_each_path_was_declined(store, query, reasons):
    expected = [f"No {x}: {y}" for x, y in zip(("single read", "shared join", "cut"), reasons, strict=False)]

    for explain in ("EXPLAIN", "EXPLAIN ANALYZE"):
        lines = store.sql(f"{explain} {query}").column("QUERY PLAN")
        assert [each for each in lines if each.startswith("No ")] == expected
    assert lines[-1].startswith("Total: ")


def test_no_path_is_declined_if_the_session_requires_duckdb(store):
    with store.subsession(execution="duckdb") as forced:
        assert (
            forced.sql("EXPLAIN SELECT count(*) FROM sales").column("QUERY PLAN")[-1].startswith("  query: ")
        )


@pytest.mark.parametrize(
    ("window", "is_interpreted"),
    [("rank() OVER (ORDER BY count(*))", True), ("bit_or(shop) OVER ()", False)],
)
def test_a_line_names_the_interpreter_if_it_computes_the_remainder(store, window, is_interpreted):
    for explain in ("EXPLAIN", "EXPLAIN ANALYZE"):
        plan = store.sql(f"{explain} SELECT {window} FROM sales GROUP BY shop").column("QUERY PLAN")

        executor = "Interpreter" if is_interpreted else "DuckDB"
        assert plan[0] == f"{executor} over 1 fragment at one log position"
        assert ("  executor: the interpreter, with DuckDB as its fallback" in plan) == is_interpreted


@pytest.mark.parametrize(
    ("query", "executor"),
    [
        ("SELECT sum(price) FROM sales", "a prepared program, without the log"),
        ("SELECT count(*) FROM sales JOIN shops s ON s.id = shop", "a prepared program, without the log"),
        ("SELECT price FROM sales WHERE id = 1", "a lookup by key"),
        ("SELECT * FROM sales FULL JOIN shops s ON s.id = shop", "DuckDB"),
    ],
)
def test_explain_analyze_names_the_executor_that_ran(store, query, executor):
    if not is_alone(store) and executor.endswith("without the log"):
        executor = "a prepared program, from the log" if "JOIN" in query else "a read from the log"
    with using("numba"):
        store.sql(query)

        assert store.sql(f"EXPLAIN ANALYZE {query}").column("QUERY PLAN")[-2] == f"Ran: {executor}"


def test_the_fallback_of_a_join_shows_its_fragments(store):
    query = "SELECT count(*) FROM sales JOIN shops s ON s.id = shop WHERE price > 1"
    plan = store.sql(f"EXPLAIN {query}").column("QUERY PLAN")

    assert plan[plan.index("Fallback:") + 1] == "  Interpreter over 2 fragments at one log position"


def test_explain_analyze_says_why_a_program_has_declined(store, monkeypatch):
    def decline(*_):
        raise ProgramDeclinedError("it is too large")

    read, join = "SELECT sum(price) FROM sales", "SELECT count(*) FROM sales JOIN shops s ON s.id = shop"
    store.sql(join)
    monkeypatch.setattr(PreparedShape, "program", decline)
    with using("numba"):
        found = [store.sql(f"EXPLAIN ANALYZE {each}").column("QUERY PLAN")[-2] for each in (read, join)]

    reason = ", since its program has declined it: it is too large" * is_alone(store)
    assert found == [f"Ran: a read from the log{reason}", f"Ran: the fallback{reason}"]


def test_explain_names_the_executor_of_a_join(store):
    plan = store.sql("EXPLAIN SELECT count(*) FROM sales JOIN shops s ON s.id = shop").column("QUERY PLAN")

    (line,) = [each for each in plan if each.startswith("executor: ")]
    assert line.startswith("executor: a prepared program")
    assert line.endswith("; after a row error or a refusal, the fallback")


def test_a_join_is_listed_or_has_a_reason_in_any_cluster(store):
    plan = str(store.sql("EXPLAIN VERBOSE SELECT count(*) FROM sales JOIN shops s ON s.id = shop"))

    assert "NUMBER keys=()" in plan or (not is_alone(store) and "no listing, since" in plan)
