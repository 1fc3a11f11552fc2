import pytest

WINDOW = "it has the window function rank()"
UNCONNECTED = "no equality of matching types, other than floats, connects a table to the others"
UNREDUCED = "storage can run no part that reduces the rows"


@pytest.mark.parametrize(
    ("query", "reasons"),
    [
        ("SELECT count(*) FROM sales", []),
        ("SELECT count(*) FROM sales JOIN shops s ON s.id = shop", ["it has a join"]),
        ("SELECT rank() OVER (ORDER BY sum(price)) FROM sales GROUP BY shop", [WINDOW, WINDOW]),
        (
            "SELECT * FROM sales FULL JOIN shops s ON s.id = shop",
            ["it has a join", "it has a full or right join", UNREDUCED],
        ),
        (
            "SELECT count(*) FROM sales JOIN shops s ON s.id < shop",
            ["it has a join", UNCONNECTED, UNREDUCED],
        ),
        (
            "SELECT count(*) FROM sales JOIN shops s ON s.id = weight",
            ["it has a join", UNCONNECTED],
        ),
        (
            "SELECT max(table_name) FROM information_schema.tables",
            [
                "it aggregates a system table, or reads one through a view or subquery",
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
    [("rank() OVER (ORDER BY count(*))", True), ("sum(sum(weight)) OVER ()", False)],
)
def test_a_line_names_the_interpreter_if_it_computes_the_remainder(store, window, is_interpreted):
    for explain in ("EXPLAIN", "EXPLAIN ANALYZE"):
        plan = store.sql(f"{explain} SELECT {window} FROM sales GROUP BY shop").column("QUERY PLAN")

        assert plan[0] == "DuckDB over 1 fragment at one log position"
        assert ("  executor: the interpreter, with DuckDB as its fallback" in plan) == is_interpreted
