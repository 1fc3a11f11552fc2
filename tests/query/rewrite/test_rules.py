"""What holds for every rule of the list: it keeps the types, and no result depends on it."""

import re
from collections import Counter

import pytest

import crescando
from crescando.compute.guard import call_with
from crescando.query.logical import plan
from crescando.query.logical.copying import copied
from crescando.query.rewrite import completion, rules
from crescando.query.rewrite.rules import OBSERVER, Pass, Rule
from crescando.query.typer import Typing
from tests.query.conftest import fill
from tests.query.plans.cases import examples
from tests.query.rewrite.test_readers import stacked
from tests.query.rules import REWRITES, by_pass, name_of
from tests.scale import scaled
from tests.sql.paths import in_duckdb, in_storage

QUERIES = [before for before, _ in examples().values() if not re.search("random|nextval", before)]
QUERIES += map(stacked, range(scaled(8, 200)))

# The cutter relies on the forms that `completion` establishes.
OPTIONAL = {each.name for each in REWRITES if each.function.__module__ != completion.__name__}

UNUSED_JOIN = "SELECT shop, count(*) FROM sales LEFT JOIN shops s ON s.id = shop WHERE shop = 1 GROUP BY shop"


@pytest.fixture(scope="module")
def store():
    with crescando.open(timeout_s=120) as opened:
        fill(opened)
        yield opened


@pytest.fixture(scope="module")
def without_rules(store):
    return {each: Counter(in_duckdb(store, each).rows()) for each in QUERIES}


def rules_that_change_types(store, query):
    seen, found = [], []

    def types(root):
        return [(each.name, each.type) for each in Typing({}).statement(copied(root))]

    def observe(rule, root, typing, apply):
        before = types(root)
        apply()
        seen.append(rule)
        if types(root) != before:
            found.append(rule.name)

    call_with(OBSERVER, observe, lambda: store.sql(f"EXPLAIN {query}"))
    assert seen
    return found


@pytest.mark.parametrize("query", QUERIES)
def test_each_rule_keeps_the_types(store, query):
    assert rules_that_change_types(store, query) == []


def test_a_rule_that_changes_a_type_is_detected(store, monkeypatch):
    def count_instead(aggregate):
        aggregate.name = "count"

    monkeypatch.setattr(rules, "rules_of", by_pass([Rule(Pass.FORMS, count_instead, plan.Aggregation)]))

    assert rules_that_change_types(store, "SELECT max(kind) FROM sales") == ["count_instead"]


def differences(store, expected):
    with store.session("new") as session:  # It has no plans yet.
        return [query for query, rows in expected.items() if Counter(session.sql(query).rows()) != rows]


@pytest.mark.parametrize("name", sorted(OPTIONAL))
def test_no_result_depends_on_a_rule(store, without_rules, monkeypatch, name):
    monkeypatch.setattr(rules, "rules_of", by_pass([each for each in REWRITES if each.name != name]))

    assert differences(store, without_rules) == []


def test_a_rule_that_changes_a_result_is_detected(store, without_rules, monkeypatch):
    assert differences(store, without_rules) == []
    monkeypatch.setattr(
        rules, "rules_of", by_pass([*REWRITES, Rule(Pass.FORMS, lambda each: each.input, plan.SortBy)])
    )

    assert differences(store, without_rules) != []


@pytest.mark.parametrize("rule", REWRITES, ids=name_of)
def test_explain_verbose_names_a_rule_that_changes_the_plan(store, rule):
    lines = store.sql(f"EXPLAIN VERBOSE {examples()[name_of(rule)][0]}").column("QUERY PLAN")

    assert rule.name in lines[-1].removeprefix("Rules: ").split(", ")


def test_the_rules_run_before_a_shared_join_is_chosen(store):
    own, _, _ = repr(store.sql(f"EXPLAIN {UNUSED_JOIN}")).partition("Fallback:")

    assert own.startswith("Shared join")
    assert "shops" not in own


@pytest.mark.parametrize("storages", [1, 3])
def test_a_removed_join_returns_when_another_client_replaces_its_table(storages):
    with crescando.open(storages=storages) as store, store.session("other") as other:
        fill(store)
        for _ in range(3):
            [(_, n_rows)] = in_storage(store, UNUSED_JOIN).rows()
        store.sql("BEGIN ISOLATION LEVEL REPEATABLE READ")
        assert in_storage(store, UNUSED_JOIN).rows() == [(1, n_rows)]
        store.sql("INSERT INTO sales VALUES (-1, 1)")
        assert store.sql(UNUSED_JOIN).rows() == [(1, n_rows + 1)]
        store.sql("ROLLBACK")
        other.sql("DROP TABLE shops")
        other.sql("CREATE TABLE shops AS SELECT 1 AS id FROM generate_series(1, 2)")

        assert store.sql(UNUSED_JOIN).rows() == [(1, 2 * n_rows)]
