"""The binder's result is a tree of operators, which keeps nothing of the syntax but locations."""

import ast
from pathlib import Path

import pytest
from msgspec import Struct
from msgspec.structs import astuple

from crescando.expressions.expression import Expr, Ordering
from crescando.query.bind.binder import bind
from crescando.query.bind.expressions import NodeLocation
from crescando.query.logical import plan, walk
from crescando.query.logical.copying import copied
from crescando.sql.parser import parse
from crescando.sql.tree import Node, Parsed

EVERY_OPERATOR = """
    WITH RECURSIVE r(n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM r WHERE n < 3)
    SELECT DISTINCT region, sum((SELECT nextval('s'))) AS total
    FROM shops FULL JOIN sales USING (id), generate_series(1, 2)
    WHERE shop IN (SELECT n FROM r) GROUP BY 1 HAVING total > 1 QUALIFY rank() OVER (ORDER BY total) < 3
    ORDER BY total LIMIT 5
"""


@pytest.fixture
def query(store):
    return bind(parse(EVERY_OPERATOR), store.schemas())


def reachable(query, kind):
    """Return the objects of a kind that a plan refers to, outside its locations."""
    seen, pending = {}, [query]
    while pending:
        if id(each := pending.pop()) in seen or isinstance(each, NodeLocation):
            continue
        seen[id(each)] = each
        match each:
            case plan.Reference():
                pending += each.target, each.location
            case Expr():
                pending += each.children()
            case Ordering():
                pending.append(each.term)
            case Struct():
                pending += astuple(each)
            case list() | tuple():
                pending += each
    return [each for each in seen.values() if isinstance(each, kind)]


def test_each_clause_is_an_operator(query):
    found = " ".join(type(each).__name__ for each in plan.operators(query.root))

    assert (
        found
        == "Scan Scan Join Series Join Filter GroupBy Filter Window Filter Project Distinct SortBy Limit With"
    )
    assert [each.name for each in query.pipeline.aggregate.calls] == ["sum"]
    assert [each.name for each in query.pipeline.window.calls] == ["rank"]


def test_a_plan_has_no_syntax(query):
    assert not reachable(query, Node | Parsed)

    walk.invocations(query)[0].session = planted = Node("placeholder")
    assert reachable(query, Node | Parsed) == [planted]


def syntax_readers(package):
    """Return the modules that can get at a syntax node or a scope, by an import or through an attribute."""
    return {
        path.name
        for path in (Path(plan.__file__).parents[1] / package).rglob("*.py")
        for each in ast.walk(ast.parse(path.read_text()))
        if (isinstance(each, ast.alias) and each.name in ("Node", "NameScope", "NodeLocation"))
        or (
            isinstance(each, ast.Attribute) and ast.unparse(each).endswith(("parsed.tree", ".node", "._node"))
        )
    }


def test_only_the_binder_reads_syntax():
    assert "binder.py" in syntax_readers("bind")
    for package in ("logical", "typer", "rewrite", "cut", "execute", "locks", "writes"):
        assert not syntax_readers(package), package


def test_a_copy_shares_no_query(query):
    original, copy = walk.queries(query), walk.queries(copied(query))

    assert [each.names for each in copy] == [each.names for each in original]
    assert set(copy).isdisjoint(original)


def test_an_operator_out_of_order_is_not_dropped(query):
    with pytest.raises(TypeError, match="Limit in this place"):
        plan.Pipeline(plan.Distinct(query.pipeline.limit))


def test_equal_sequence_calls_can_share_an_alias(store):
    query = bind(parse("SELECT nextval('s') AS n, nextval('s') AS n FROM shops ORDER BY n"), store.schemas())

    assert query.pipeline.sort.keys[0].term.target is query.pipeline.outputs[0]
