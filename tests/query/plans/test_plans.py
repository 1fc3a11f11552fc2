import re
from collections import Counter

import pytest

import crescando
from tests.query.plans.cases import PLANS, examples, fill_for_examples, plans
from tests.query.rules import REWRITES, name_of

EXAMPLES = examples()
REPEATABLE = [name for name, (query, _) in EXAMPLES.items() if not re.search("random|nextval", query)]


@pytest.fixture(scope="module")
def store():
    with crescando.open(timeout_s=120) as opened:
        fill_for_examples(opened)
        yield opened


def test_the_plans_are_those_that_were_reviewed(store):
    hint = "run `python -m tests.query.plans`, and review the changes of plans.txt"

    assert plans(store).splitlines() == PLANS.read_text("utf-8").splitlines(), hint


def test_each_listed_rule_has_an_example():
    assert set(map(name_of, REWRITES)) <= EXAMPLES.keys()


@pytest.mark.parametrize("name", EXAMPLES)
def test_an_example_has_one_result_before_and_after_its_rewrite(store, name):
    before, after = (store.sql(each) for each in EXAMPLES[name])

    assert len(before) == len(after) > 0
    if name in REPEATABLE:
        assert Counter(before.rows()) == Counter(after.rows())


@pytest.mark.parametrize("name", REPEATABLE)
def test_explain_names_the_executor_that_runs(store, name):
    planned, executed = (
        store.sql(f"{explain} {EXAMPLES[name][0]}").column("QUERY PLAN")
        for explain in ("EXPLAIN", "EXPLAIN ANALYZE")
    )

    assert planned[0] == executed[0]
    assert any(each.startswith("  executor: the interpreter") for each in planned) == executed[-2].endswith(
        "by the interpreter"
    )
